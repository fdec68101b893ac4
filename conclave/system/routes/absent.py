"""The status of Vault's features that this server does not have. Clients query it before they use one.

Each response is that of a Vault on which the feature is off or empty; none can be turned on. Recorded from a real server.
"""

from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import NotFound


class AbsentOperations:
    """The part of `sys/` about absent features."""

    # The web interface does not offer the paths that start like these (`Engine.unlisted`).
    unlisted = ("activation-flags", "experiments", "internal/", "well-known")

    @operation("experiments", read=True)
    def list_experiments(self, ctx: Context) -> Response:
        """List the experimental features: there are none."""
        del ctx
        return Response({"available": [], "enabled": []})

    @operation("activation-flags", read=True)
    def list_activation_flags(self, ctx: Context) -> Response:
        """List the activated features. Always empty; for compatibility with Vault."""
        del ctx
        return Response({"activated": []})

    @operation("well-known", read=True)
    def read_redirects(self, ctx: Context) -> Response:
        """Show the redirects below `/.well-known/`: no engine has one."""
        del ctx
        return Response({})

    @operation("well-known", list=True)
    @operation("well-known/{label...}", read=True)
    def find_redirect(self, ctx: Context, label: str = "") -> Response:
        """Return 404: there are no redirects."""
        del ctx, label
        raise NotFound

    @operation("internal/ui/feature-flags", read=True, authenticated=False, works=Works.IN_NAMESPACES)
    def list_feature_flags(self, ctx: Context) -> Response:
        """List the feature flags for a user interface: there are none."""
        del ctx
        return Response({"feature_flags": None}, is_bare=True)

    @operation("internal/ui/authenticated-messages", read=True, authenticated=False, works=Works.IN_NAMESPACES)
    @operation("internal/ui/unauthenticated-messages", read=True, authenticated=False, works=Works.IN_NAMESPACES)
    def list_messages(self, ctx: Context) -> Response:
        """List the messages for a user interface: there are none."""
        del ctx
        return Response({})
