"""`kubernetes signer` and `kubernetes kms`: plugins of kube-apiserver. Their code is in `conclave.kubernetes.plugins`."""

import importlib.util
import os

from conclave.cli.command import Call, command
from conclave.cli.commands.agent import CONFIG_FLAG, LOG_FLAGS, run_process
from conclave.client.errors import CommandError
from conclave.extras import install_advice
lazy from conclave.kubernetes.plugins.kms import run as run_kms
lazy from conclave.kubernetes.plugins.signer import run as run_signer


@command("kubernetes signer [options]", CONFIG_FLAG, *LOG_FLAGS)
def signer(call: Call) -> int:
    """Sign the service account tokens of kube-apiserver with keys in the vault.

    Run it next to each API server, and pass its socket as --service-account-signing-endpoint. It runs until SIGTERM or
    SIGINT. SIGHUP reloads certificates and the log level.

        $ conclave kubernetes signer -config=signer.hcl

    `conclave kubernetes setup` prepares the vault and writes the configuration, which is the agent's with one more block:

        vault {
          addresses = ["https://10.0.0.1:8200", "https://10.0.0.2:8200", "https://10.0.0.3:8200"]
          ca_cert   = "/etc/conclave/ca.pem"
        }
        auto_auth {
          method "approle" {
            config = {
              role_id_file_path                   = "/etc/conclave/role-id"
              secret_id_file_path                 = "/etc/conclave/secret-id"
              remove_secret_id_file_after_reading = false
            }
          }
        }
        signer {
          socket    = "/run/conclave-kubernetes/signer.sock"
          mount     = "kubernetes-signer"
          keys_file = "/var/lib/conclave-kubernetes/signer-keys.json"
        }

    An optional `listener "tcp"` block serves /healthz, /readyz and /metrics.
    """
    _prepare_grpc()

    return run_process("signer", call, run_signer, {})


@command("kubernetes kms [options]", CONFIG_FLAG, *LOG_FLAGS)
def kms(call: Call) -> int:
    """Encrypt the Secrets of kube-apiserver with a transit key (KMS v2).

    Run it next to each API server, and name its socket in the file of --encryption-provider-config. It runs until SIGTERM
    or SIGINT. SIGHUP reloads certificates and the log level.

        $ conclave kubernetes kms -config=kms.hcl

    `conclave kubernetes setup -kms` prepares the vault and writes both files. The configuration is the agent's with one
    more block:

        vault {
          addresses = ["https://10.0.0.1:8200", "https://10.0.0.2:8200", "https://10.0.0.3:8200"]
          ca_cert   = "/etc/conclave-kubernetes/ca.pem"
        }
        auto_auth {
          method "approle" {
            config = {
              role_id_file_path                   = "/etc/conclave-kubernetes/kms-role-id"
              secret_id_file_path                 = "/etc/conclave-kubernetes/kms-secret-id"
              remove_secret_id_file_after_reading = false
            }
          }
        }
        kms {
          socket = "/run/conclave-kubernetes/kms.sock"
          mount  = "transit"
          key    = "kubernetes"
        }

    Its policy needs `update` on MOUNT/encrypt/KEY, MOUNT/decrypt/KEY and MOUNT/hmac/KEY. An optional `listener "tcp"` block
    serves /healthz, /readyz and /metrics.
    """
    _prepare_grpc()
    return run_process("kms", call, run_kms, {})


def _prepare_grpc() -> None:
    if importlib.util.find_spec("grpc") is None:
        raise CommandError(f"Error: this command needs gRPC; {install_advice('kubernetes')}")
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its own log has another format, and repeats our errors
