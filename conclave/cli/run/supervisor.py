"""Stays beside the program until it exits: passes signals on, and restarts it when its variables change.

The *program* is the user's command, which `conclave run` starts with secrets in its environment. A *reading* is one `-path`
as it was read at one time, with the variables that it gives.

The main thread runs one loop, and signal handlers only put their numbers into its queue. The threads of `upkeep.py` renew
leases, and replace `Sources.readings` when they read a secret again. The loop compares these readings with `_applied`, the
readings with which the program was started.
"""

import math
import signal
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from queue import Empty, SimpleQueue
from typing import Final

from conclave.cli.run.masking import MASKED_BYTES_MIN, patterns_of
from conclave.cli.run.outputs import MaskedOutputs
from conclave.cli.run.platforms import native
from conclave.cli.run.program import CHILD_SIGNALS, ENDING_SIGNALS, STOP_SECONDS_MAX, handling, signals_named
from conclave.cli.run.sources import Reading, Sources
from conclave.cli.run.variables import Variable, merged
from conclave.client.errors import CommandError
from conclave.formats.text import printable
lazy from conclave.cli.run.upkeep import upkeep

TICK_SECONDS: Final = 0.2
"""The pause between checks of the readings. The upkeep starts after one tick, so it is not imported for a short program."""
_RESIZING: Final = signals_named("WINCH", "CONT")
"""After these signals, our terminal may have another size. With -mask, the program has a terminal of its own, which must be
resized, too. The signal is sent to the program after that, even if the program has already received it."""
_SHUTDOWN_SECONDS: Final[dict[int, float]] = {signal.SIGTERM: math.inf, signal.SIGINT: STOP_SECONDS_MAX}
"""How long restarts are held back after a signal, because a restart would undo the shutdown that the signal asks for.

After SIGINT, that time is limited, because an interactive program survives Ctrl+C.
"""


class Supervisor:
    """The main thread.

    Args:
        inherited: the environment without the secrets.
        watch_seconds: the pause between reads of the secrets; 0 if they are not watched.
        masks: whether to hide the secrets in the program's output (-mask).
    """

    def __init__(
        self,
        command: Sequence[str],
        inherited: Mapping[bytes, bytes],
        sources: Sources,
        watch_seconds: float,
        *,
        masks: bool,
    ) -> None:
        self._command = command
        self._inherited = inherited
        self._sources = sources
        self._watch_seconds = watch_seconds
        self._outputs = MaskedOutputs() if masks else None
        self._signals: SimpleQueue[int] = SimpleQueue()
        self._applied: list[Reading] = []
        self._patterns: set[bytes] = set()  # the forms of the running program's secrets that are hidden (`masking.py`)

    def run(self) -> int:
        """Run the program, and return its exit code, or the negative number of the signal that ended it.

        Raises:
            CommandError: it cannot start, or its output cannot be written.
        """
        with ExitStack() as cleanup:
            if self._outputs:
                cleanup.callback(self._outputs.close)
            with handling(native.FORWARDED_SIGNALS | CHILD_SIGNALS, self._signals.put):
                code = self._supervise(cleanup)
        if self._outputs and self._outputs.is_cut_off:
            self._sources.warn(
                "Warning: the program has left a process running; with -mask, its further output is lost"
            )
        if self._outputs and self._outputs.failure:
            raise CommandError(f"Error: the output cannot be written: {self._outputs.failure.strerror}")
        return code

    def _supervise(self, cleanup: ExitStack) -> int:
        program = self._start()
        no_restart_before = 0.0
        needs_upkeep = bool(self._watch_seconds or self._sources.lease_ids)
        upkeep_at = time.monotonic() + TICK_SECONDS if needs_upkeep else math.inf
        while True:
            # Waiting signals come first. `poll` suspends this process if the program is suspended. A Ctrl+Z that was still
            # in the queue would then be passed on only after both have been resumed.
            if self._signals.empty():
                code = program.poll()
                if code is not None:
                    return code
            if time.monotonic() >= upkeep_at:
                cleanup.enter_context(upkeep(self._sources, self._watch_seconds))
                upkeep_at = math.inf
            may_restart = self._signals.empty() and time.monotonic() >= no_restart_before
            if may_restart and self._has_changed():
                self._sources.warn("A secret has changed; restarting the program.")
                program.stop()
                # Signals that have arrived during the stop are dropped, unless they ask this command to end.
                while not self._signals.empty():
                    if (number := self._next_signal()) in ENDING_SIGNALS:
                        return -number
                program = self._start()
            elif (number := self._next_signal()) in native.FORWARDED_SIGNALS:
                program.forward(number, is_repeated=bool(self._outputs) and number in _RESIZING)
                if number in _SHUTDOWN_SECONDS:
                    no_restart_before = max(no_restart_before, time.monotonic() + _SHUTDOWN_SECONDS[number])

    def _next_signal(self) -> int:
        """Wait for a signal; 0 after a tick without one."""
        number = 0
        with suppress(Empty):
            number = self._signals.get(timeout=TICK_SECONDS)
        if self._outputs and number in _RESIZING:
            self._outputs.resize()
        return number

    def _has_changed(self) -> bool:
        readings = self._sources.readings
        # The first comparison is the quick one: the readings stay the same until a secret is read again.
        return readings != self._applied and _compared(readings) != _compared(self._applied)

    def _start(self) -> native.Program:
        """Start the program with the newest readings, and revoke the leases that only its previous run has used."""
        old_readings = self._applied
        self._applied = self._sources.readings
        variables = self._sources.variables(self._applied)
        if self._outputs:  # The last output of the previous program may still be on its way.
            old_patterns = self._patterns
            self._patterns = self._patterns_of(variables)
            self._outputs.patterns = old_patterns | self._patterns
        outputs = self._outputs.descriptors if self._outputs else {}
        program = native.Program(self._command, merged(variables, self._inherited), outputs)
        replaced_leases = {each.lease_id for each in old_readings} - {each.lease_id for each in self._applied}
        if replaced_leases:
            threading.Thread(target=self._sources.revoke, args=(replaced_leases,), daemon=True).start()
        return program

    def _patterns_of(self, variables: list[Variable]) -> set[bytes]:
        """Return the patterns that hide the inherited token and the variables; warn of values that may stay visible."""
        patterns, _ = patterns_of(self._inherited.get(b"VAULT_TOKEN", b"").decode())
        for each in variables:
            found, is_complete = patterns_of(each.value)
            patterns |= found
            if not is_complete:
                self._sources.warn_once(printable(f"Warning: {each.name} has too many parts to mask each by itself"))
        too_short = [name for name, value in merged(variables).items() if 0 < len(value) < MASKED_BYTES_MIN]
        names = b", ".join(too_short).decode()
        if names:
            self._sources.warn_once(printable(f"Warning: too short to be masked: {names}"))
        return patterns


def _compared(readings: list[Reading]) -> dict[bytes, bytes]:
    """Return the variables without the `ttl` of static credentials, which counts down to their next rotation."""
    variables = []
    for reading in readings:
        for variable in reading.variables:
            is_countdown = variable.key == "ttl" and not reading.place.is_kv
            if not is_countdown:
                variables.append(variable)
    return merged(variables)
