"""`operator take-over`: the decision that a cluster goes on with the state that it has.

A cluster can lack writes that it once had, for example if it has started on old disks. An operator can then accept the loss.
The server lists the *effects* of that decision, and the *obstacles* to it. The command confirms the effects by sending their
`id`, which is a hash of them.
"""

from pathlib import Path
from typing import Final

from conclave.cli.command import DR_TOKEN, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK, ServerError
lazy from conclave.server.external_storage.lost_writes import lost_index

_PATH: Final = "sys/take-over"
_NOTHING: Final = "There is nothing to decide."


@command(
    "operator take-over [options]",
    Flag(
        "config",
        "A node's configuration file; use it if PostgreSQL or etcd has lost writes. Can be repeated.",
        Kind.STRINGS,
    ),
    DR_TOKEN,
    Flag("force", "Also take over from a working DR primary, which is demoted.", Kind.BOOLEAN),
    YES,
)
def take_over(call: Call) -> int:
    """Continue with this cluster's data, and give up newer writes that it lacks.

    It shows what is given up, and asks. Then the cluster serves, writes its backups and changes external systems again.
    Use it after a restore on new nodes, after `operator raft recover`, or when `conclave status` advises it. To keep
    newer writes, run `conclave backup restore` instead.

        $ conclave operator take-over
    """
    if paths := call.flags.strings("config"):
        return _on_store(call, [Path(each) for each in paths])
    client = call.client.needing_results().replaced(wrap_ttl="")
    with doing("Error reading what would be given up"):
        shown = client.fetch("GET", _PATH)["data"]
    if shown["effects"]:
        _ask(call, shown["effects"])
        with doing("Error taking over"):
            written = client.write(_PATH, {"id": shown["id"], "force": call.flags.boolean("force")})
        if written:
            for warning in written.warnings or ():
                call.warn(f"WARNING! {warning}")
        call.out("Success! This cluster has taken over.")
    elif not shown["obstacles"]:
        call.out(_NOTHING)
    if shown["obstacles"]:
        raise ServerError("\n".join(shown["obstacles"]))
    return EXIT_OK


def _on_store(call: Call, paths: list[Path]) -> int:
    """Accept that PostgreSQL or etcd has lost writes. No node can check a token then, so this works on the store directly.

    The store has a mark with the index of the last lost entry. `lost_index` returns that index, or 0 without a mark. With
    `accepted_index`, it first removes the mark, if the mark still has that index.
    """
    if not (index := lost_index(paths, call.environment)):
        call.out(_NOTHING)
        return EXIT_OK
    _ask(
        call, [f"The store of {paths[0]} gives up its lost writes, up to entry {index}. Revoked tokens may work again."]
    )
    if lost_index(paths, call.environment, accepted_index=index):
        raise ServerError("The store has changed meanwhile, or a newer version wrote it. Nothing is given up.")
    call.out("Success! Restart and unseal all nodes. If they have backups, then run this command without -config.")
    return EXIT_OK


def _ask(call: Call, effects: list[str]) -> None:
    """Show the effects, and raise `CommandError` unless the user agrees, or has given -yes."""
    if call.flags.boolean("yes"):
        call.out("\n".join(effects))
    else:
        call.confirm(effects)
