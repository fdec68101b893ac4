resource "vault_raft_snapshot_agent_config" "offsite" {
  name                    = "offsite"
  interval_seconds        = var.changed ? 7200 : 3600
  retain                  = var.changed ? 12 : 24
  storage_type            = "aws-s3"
  path_prefix             = "/vault/"
  aws_s3_bucket           = var.aws_s3_bucket
  aws_s3_region           = var.aws_s3_region
  aws_s3_endpoint         = var.aws_s3_endpoint
  aws_s3_disable_tls      = true
  aws_s3_force_path_style = true
  aws_access_key_id       = var.aws_access_key_id
  aws_secret_access_key   = var.aws_secret_access_key
}

resource "vault_raft_snapshot_agent_config" "local" {
  name             = "local"
  interval_seconds = 86400
  storage_type     = "local"
  path_prefix      = "${var.directory}/daily/"
  file_prefix      = "daily"
  local_max_space  = var.changed ? 20000000 : 10000000
}
