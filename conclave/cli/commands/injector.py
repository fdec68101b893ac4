"""`injector`: runs the webhook that adds agents to pods. Flags and variables have the names of HashiCorp's injector."""

from typing import Final, NamedTuple

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import CommandError
from conclave.formats.text import clean_value
lazy from conclave.kubernetes.injector.running import serve
lazy from conclave.kubernetes.injector.settings import CannotStart, read_settings


class _Option(NamedTuple):
    """A flag, and the environment variable that applies if the flag is not given.

    Attributes:
        annotation: the pod annotation whose default it sets; empty for a setting of the webhook itself.
        short_variable: the variable without its prefix, if it differs from the flag's name.
    """

    name: str
    help: str = ""
    annotation: str = ""
    short_variable: str = ""
    kind: Kind = Kind.TEXT

    @property
    def variable(self) -> str:
        return "AGENT_INJECT_" + (self.short_variable or self.name.upper().replace("-", "_"))

    @property
    def flag(self) -> Flag:
        text = self.help or f"Default of the annotation {self.annotation}."
        return Flag(self.name, f"{text} Variable: {self.variable}.", self.kind)

    def value(self, call: Call) -> str | None:
        """Return the text of the flag, or else of the variable; None if neither is set."""
        if call.flags.is_given(self.name):
            return str(call.flags.boolean(self.name)) if self.kind is Kind.BOOLEAN else call.flags.text(self.name)
        return clean_value(call.environment[self.variable]) if self.variable in call.environment else None


_OPTIONS: Final = (
    _Option("listen", "host:port of the webhook; :8080 by default."),
    _Option("log-level", "trace, debug, info, warn or error."),
    _Option("log-format", "standard or json."),
    _Option("telemetry-path", "Serve metrics for Prometheus at this path."),
    _Option("tls-cert-file", "The webhook's certificate; read again when it changes."),
    _Option("tls-key-file", "The private key of -tls-cert-file."),
    _Option("tls-min-version", "tls12 or tls13."),
    _Option("tls-auto", "Create a certificate, and put it into this MutatingWebhookConfiguration."),
    _Option("tls-auto-hosts", "Host names in the certificate of -tls-auto, separated by commas."),
    _Option(
        "use-leader-elector",
        "Share the certificate of -tls-auto with other replicas through a Secret.",
        kind=Kind.BOOLEAN,
    ),
    _Option(
        "tls-secret", "Name of the Secret of -use-leader-elector, in the namespace that the variable NAMESPACE names."
    ),
    _Option("vault-cacert-bytes", "The server's CA certificate for agents: PEM, plain or in base64."),
    _Option(
        "vault-address",
        "The server's addresses for agents, with commas; required.",
        annotation="service",
        short_variable="VAULT_ADDR",
    ),
    _Option("vault-image", annotation="agent-image"),
    _Option("vault-auth-type", annotation="auth-type"),
    _Option("vault-auth-path", annotation="auth-path"),
    _Option("vault-namespace", annotation="namespace"),
    _Option("proxy-address", annotation="proxy-address", short_variable="PROXY_ADDR"),
    _Option("native-sidecar", annotation="agent-native-sidecar", kind=Kind.BOOLEAN),
    _Option("revoke-on-shutdown", annotation="agent-revoke-on-shutdown", kind=Kind.BOOLEAN),
    _Option("run-as-user", annotation="agent-run-as-user"),
    _Option("run-as-group", annotation="agent-run-as-group"),
    _Option("run-as-same-user", annotation="agent-run-as-same-user", kind=Kind.BOOLEAN),
    _Option("set-security-context", annotation="agent-set-security-context", kind=Kind.BOOLEAN),
    _Option("default-template", annotation="agent-inject-default-template"),
    _Option("cpu-request", annotation="agent-requests-cpu"),
    _Option("cpu-limit", annotation="agent-limits-cpu"),
    _Option("memory-request", annotation="agent-requests-mem", short_variable="MEM_REQUEST"),
    _Option("memory-limit", annotation="agent-limits-mem", short_variable="MEM_LIMIT"),
    _Option("ephemeral-storage-request", annotation="agent-requests-ephemeral", short_variable="EPHEMERAL_REQUEST"),
    _Option("ephemeral-storage-limit", annotation="agent-limits-ephemeral", short_variable="EPHEMERAL_LIMIT"),
    _Option("auth-min-backoff", annotation="auth-min-backoff"),
    _Option("auth-max-backoff", annotation="auth-max-backoff"),
    _Option("disable-idle-connections", annotation="agent-disable-idle-connections"),
    _Option("disable-keep-alives", annotation="agent-disable-keep-alives"),
    _Option("template-static-secret-render-interval", annotation="template-static-secret-render-interval"),
    _Option(
        "template-config-exit-on-retry-failure", annotation="template-config-exit-on-retry-failure", kind=Kind.BOOLEAN
    ),
)


@command("injector [options]", *(option.flag for option in _OPTIONS), is_http=False)
def injector(call: Call) -> int:
    """Run the Kubernetes webhook that adds agents to annotated pods.

    The Helm chart installs it. It runs in the foreground until SIGTERM or SIGINT. The annotations are listed in
    docs/reference/injector.md.

        $ conclave injector -vault-address=https://vault.vault.svc:8200 -tls-cert-file=tls.crt -tls-key-file=tls.key
    """
    webhook_settings: dict[str, str] = {}
    annotation_defaults: dict[str, str] = {}
    for option in _OPTIONS:
        value = option.value(call)
        if value is None:
            continue
        if option.annotation:
            annotation_defaults[option.annotation] = value
        elif value:  # An empty value leaves the webhook's own default in place.
            webhook_settings[option.name] = value
    webhook_settings["namespace"] = call.environment.get("NAMESPACE", "")
    try:
        serve(read_settings(webhook_settings, annotation_defaults))
    except CannotStart as error:
        raise CommandError(f"Error starting the injector: {error}") from error
    return 0
