"""Finds the service of Google Cloud that a resource belongs to, if its name does not say so. Pure.

A binding may have a relative name such as `projects/shop/topics/orders`, without `//pubsub.googleapis.com/` in front. The
service then follows from the resource's *type*, which is its name without the ids: `projects/topics` belongs to `pubsub`.
Each table maps a service to a regular expression of its types.

Types that several services have, such as `projects/instances`, are left out. Such a resource needs its full name.

Source: the paths of `getIamPolicy` in each service's API description.
"""

import re
from typing import Final

# The types that every release of Conclave knows. They must match as a whole. "crm" stands for cloudresourcemanager.
_MAIN_TYPES: Final = {
    "crm": r"projects|folders|organizations|tagKeys|tagValues",
    "storage": r"b(/o|/managedFolders)?",
    "iam": r"projects/serviceAccounts",
    "pubsub": r"projects/(topics|subscriptions|schemas)",
    "bigquery": r"projects/datasets(/tables|/routines)?",
    "compute": r"projects/(zones|global)/\w+|projects/regions/(subnetworks|disks)",
    "cloudkms": r"projects/locations/keyRings(/cryptoKeys|/importJobs)?",
    "secretmanager": r"projects/secrets",
    "spanner": r"projects/instances/(databases|backups)",
    "bigtableadmin": r"projects/instances/tables",
    "cloudfunctions": r"projects/locations/functions",
    "cloudtasks": r"projects/locations/queues",
    "cloudbilling": r"billingAccounts",
    "dns": r"projects/managedZones",
    "sourcerepo": r"projects/repos",
}
# The types below `projects/locations/`, without that prefix. Each also covers the types below it: "lakes" covers
# `projects/locations/lakes/zones`.
_IN_LOCATION: Final = {
    "aiplatform": "endpoints|feature(Groups|OnlineStores|stores)|models|notebookRuntimeTemplates|reasoningEngines",
    "analyticshub": "dataExchanges|subscriptions",
    "apigateway": "apis/configs|gateways",
    "apigeeregistry": "apis/(artifacts|deployments|versions)|artifacts|documents|runtime",
    "backupdr": "managementServers",
    "beyondcorp": "appConnections|appConnectors|appGateways|applicationDomains|connectors|securityGateways",
    "bigquerydatapolicy": "dataPolicies",
    "bigqueryreservation": "reservations",
    "clouddeploy": "customTargetTypes|deliveryPipelines|deployPolicies|targets",
    "cloudkms": "ekmConfig|ekmConnections",
    "config": "deployments",
    "connectors": "providers",
    "contactcenterinsights": "authorizedViewSets",
    "containeranalysis": "notes|occurrences",
    "datacatalog": "tagTemplates|taxonomies",
    "dataform": "folders|repositories/workspaces|teamFolders",
    "datafusion": "instances/namespaces",
    "datamigration": "connectionProfiles|conversionWorkspaces|migrationJobs|privateConnections",
    "dataplex": "aspectTypes|changeRequests|data(AttributeBindings|Products|Scans|Taxonomies)|entry(Link)?Types"
    "|glossaries|governanceRules|lakes|policyIntents",
    "dataproc": "autoscalingPolicies|workflowTemplates",
    "discoveryengine": "collections|dataStores",
    "domains": "registrations",
    "eventarc": "channelConnections|channels|enrollments|googleApiSources|messageBuses|pipelines|triggers",
    "gkebackup": "backupPlans|restorePlans",
    "gkehub": "features|memberships|scopes",
    "gkeonprem": "(bareMetal|vmware)(Admin)?Clusters",
    "healthcare": "datasets/(consentStores|dataMapperWorkspaces|dicomStores|fhirStores|hl7V2Stores)",
    "iam": "workloadIdentityPools",
    "logging": "buckets/views",
    "managedidentities": "domains|peerings",
    "metastore": "federations|services/(backups|databases)",
    "networkconnectivity": "hubs|internalRanges|policyBasedRoutes|serviceClasses|serviceConnection(Maps|Policies)|spokes",
    "networkmanagement": "connectivityTests",
    "networksecurity": "addressGroups|(authorization|authz|clientTls|serverTls)Policies",
    "networkservices": "edgeCache(Keysets|Origins|Services)",
    "notebooks": "runtimes",
    "privateca": "caPools|certificateAuthorities|certificateTemplates|reusableConfigs",
    "run": "jobs|worker[Pp]ools",
    "secretmanager": "secrets",
    "servicedirectory": "namespaces",
    "vmwareengine": "privateClouds",
    "workstations": "workstationClusters",
}
# Further types; each also covers the types below it. The first match counts.
_OTHERS: Final = {
    "accesscontextmanager": "accessPolicies",
    "apigee": "organizations/(environments|spaces)",
    "biglake": "projects/catalogs",
    "bigtableadmin": "projects/instances/(clusters|logicalViews|materializedViews|tables)",
    "binaryauthorization": "projects/(attestors|policy)",
    "containeranalysis": "(projects|providers)/(notes|occurrences)",
    "dataplex": "organizations/locations/encryptionConfigs",
    "dataproc": "projects/regions/(autoscalingPolicies|clusters|jobs|operations|workflowTemplates)",
    "deploymentmanager": "projects/(global/)?deployments",
    "iam": "locations/workforcePools",
    "identitytoolkit": "projects/tenants",
    "logging": "((billingAccounts|folders|organizations)/)?locations/buckets/views",
    "ml": "projects/(jobs|models)",
    "runtimeconfig": "projects/configs",
    "securitycenter": "organizations/sources",
    "servicemanagement": "services",
    "spanner": "projects/instances/databases",
    "compute": "(locations/|projects/)?firewallPolicies|projects/(regions|zones)/[a-zA-Z]+|projects/(backendBuckets"
    "|backendServices|images|instanceTemplates|interconnect(s|Groups|AttachmentGroups)|licenseCodes|licenses"
    "|machineImages|recoverableSnapshots|snapshotGroups)",
}


def service_of(kind: str) -> str:
    """Return the only service that has a type, or an empty string."""
    # The order matters, because the patterns of "compute" also match other services' types. So `_MAIN_TYPES` is tried last,
    # and "compute" is last in `_OTHERS`. Otherwise "compute" would get `projects/global/deployments` of "deploymentmanager",
    # and `projects/regions/clusters` of "dataproc".
    return (
        _find(_IN_LOCATION, "projects/locations/({})(/.+)?", kind)
        or _find(_OTHERS, "({})(/.+)?", kind)
        or _find(_MAIN_TYPES, "{}", kind)
    )


def _find(table: dict[str, str], form: str, kind: str) -> str:
    # `form` is a regular expression for the whole type, with "{}" in the place of a service's entry in the table.
    return next((service for service, types in table.items() if re.fullmatch(form.format(types), kind)), "")
