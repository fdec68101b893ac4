"""The program behaves the same whether it replaces the command, or is its child."""

import os
import select
import shlex
import signal
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from conclave.cli.run.variables import VARIABLE_BYTES_MAX
from tests.cli.run.conftest import TOKEN
from tests.support.harness import conclave, wait_until

PLAIN, LEASED, MASKED = "-path=secret/app", "-path=db/creds/app", "-mask -path=secret/app"
in_each_mode = pytest.mark.parametrize("flags", [PLAIN, LEASED, MASKED])
REPORTER = f"""exec {shlex.quote(sys.executable)} -ISuc '
import os, signal
wanted = signal.valid_signals()
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("ready")
while (number := signal.sigwait(wanted)) != signal.SIGTERM:
    os.write(1, b"%d," % number)
'"""


@in_each_mode
def test_streams_descriptors_and_the_exit_code_pass_through_but_no_token(runs, flags):
    with (runs.directory / "extra").open("wb") as extra:
        script = f"cat; yes | head -1 >&2; env > /dev/fd/{extra.fileno()}; exit 42"
        process = runs.start(flags, script, stdout=subprocess.PIPE, pass_fds=[extra.fileno()])

    assert (process.communicate(b"\xff\r\n", 60)[0], runs.output, process.returncode) == (b"\xff\r\n", "y\n", 42)
    assert "VAULT_ADDR" in (variables := (runs.directory / "extra").read_text())
    assert TOKEN not in variables
    assert "LC_CTYPE" not in variables
    assert {each.name for each in runs.directory.iterdir()} == {"extra", "output"}


def test_the_token_and_dangerous_names_are_passed_on_request(runs):
    runs.secret("app", EDITOR="vi", PAGER="less")

    runs.start(f"{PLAIN} -pass-token -allow=EDITOR,PAGER", "echo $VAULT_TOKEN $EDITOR $PAGER").wait(60)

    assert runs.output == f"{TOKEN} vi less\n"


@pytest.mark.parametrize("flag", [PLAIN, LEASED])
def test_a_script_without_an_interpreter_runs_and_keeps_its_flags(runs, flag):
    (runs.directory / "app").write_text('echo "$@"')
    (runs.directory / "app").chmod(0o700)

    runs.spawn(conclave("run", flag, "./app", "-h", "-format=a  b")).wait(60)

    assert runs.output == "-h -format=a  b\n"


@pytest.mark.parametrize(("name", "code"), [("./missing", 127), ("./output", 126)])
def test_a_program_that_cannot_start_has_the_exit_code_of_a_shell(runs, name, code):
    assert runs.spawn(conclave("run", PLAIN, name)).wait(60) == code


@pytest.mark.parametrize(("count", "code"), [(1, 0), (60, 126)])
def test_the_largest_variable_passes_but_not_any_number_of_them(runs, count, code):
    runs.secret("app", **{f"V{number:02}": "x" * (VARIABLE_BYTES_MAX - 4) for number in range(count)})

    assert (runs.start(PLAIN, "true").wait(60), "too large" in runs.output) == (code, bool(code))


@pytest.mark.parametrize(("name", "code"), [("TERM", 143), ("KILL", 137), ("INT", -2)])
def test_a_fatal_signal_is_reported_after_the_revocation(runs, name, code):
    assert (runs.start(LEASED, f"kill -{name} $$").wait(60), runs.revoked) == (code, ["1"])


@pytest.mark.parametrize("send", [os.kill, os.killpg])
def test_each_signal_arrives_once_also_if_it_is_for_the_whole_group(runs, send):
    names = "INT QUIT HUP USR1 ABRT TSTP TTIN TTIN TTOU CONT WINCH URG PWR RTMIN"
    process, expected = runs.start(LEASED, REPORTER), "ready\n"
    runs.wait_for("ready")
    wait_until(lambda: runs.count("auth/token/lookup-self"), "the supervision has begun")

    for number in (signal.Signals[f"SIG{name}"] for name in names.split()):
        send(process.pid, number)
        runs.wait_for(expected := f"{expected}{number:d},")
        process.send_signal(signal.SIGRTMIN + 1)  # Its arrival shows that the command has handled the other.
        runs.wait_for(expected := f"{expected}{signal.SIGRTMIN + 1},")
    process.terminate()

    assert (process.wait(60), runs.output, runs.revoked) == (0, expected, ["1"])


def test_the_program_does_not_outlive_a_killed_command(runs):
    process = runs.start(LEASED, "exec sleep 600", stdout=subprocess.PIPE)
    wait_until(lambda: runs.count("auth/token/lookup-self"), "the supervision has begun")

    process.kill()

    assert process.communicate(timeout=60)[0] == b""  # the pipe's last writer has gone


def test_an_ignored_signal_stays_ignored(runs):
    assert runs.spawn(["nohup", *conclave("run", LEASED, "sh", "-c", "kill -HUP 0")]).wait(60) == 0


def test_output_that_follows_the_program_s_exit_arrives(runs):
    script = "(while kill -0 $$ 2>&-; do sleep 0.05; done; sleep 0.5; echo late $PASSWORD) & echo early"

    assert (runs.start(MASKED, script).wait(60), runs.output) == (0, "early\nlate *****\n")


def test_both_outputs_are_masked_in_order_and_a_daemon_gets_a_warning(runs):
    script = "sleep 600 & printf hun; sleep 0.3; echo ter2; echo $PASSWORD. >&2; seq 50000; printf hunt"

    assert runs.start(MASKED, script).wait(60) == 0
    output, _, warning = runs.output.partition("Warning: ")
    assert output.split() == ["*****", "*****.", *map(str, range(1, 50001)), "hunt"]
    assert "left a process running" in warning


def test_values_that_are_too_short_for_the_mask_are_named(runs):
    runs.secret("app", DEBUG=1, EMPTY="")

    runs.start(f"{MASKED} -pass-token", "echo $DEBUG $VAULT_TOKEN").wait(60)

    assert runs.output == "Warning: too short to be masked: DEBUG\n1 *****\n"


def test_a_masked_program_notices_that_its_reader_has_gone(runs):
    process = runs.start(MASKED, "exec yes", stdout=subprocess.PIPE)

    process.stdout.close()

    assert (process.wait(60), runs.output) == (128 + signal.SIGPIPE, "")


def test_masked_output_that_is_lost_is_an_error(runs):
    with Path("/dev/full").open("wb") as full:
        assert runs.start(MASKED, "echo text", stdout=full).wait(60) == 1


@pytest.fixture
def terminal(runs):
    """Yield a function that types into an interactive shell, and returns the output up to an expected text."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (31, 97))
    shell = f"exec bash --norc --noediting -i <>{os.ttyname(theirs)} >&0 2>&0"
    runs.spawn(["sh", "-c", shell])

    def typed(keys, expected):
        os.write(ours, keys.encode())
        shown = b""
        while expected.encode() not in shown:
            assert select.select([ours], [], [], 60)[0], shown
            shown += os.read(ours, 4096)
        return shown.decode()

    yield typed
    os.close(ours)
    os.close(theirs)


@in_each_mode
@pytest.mark.parametrize("keys", ["\x1a", "suspend\n"], ids=["ctrl+z", "by itself"])
def test_the_program_has_the_terminal_and_obeys_job_control(runs, terminal, flags, keys):
    (runs.directory / "app").write_text("""echo $$ > pid; echo "$PASSWORD $(stty size <&2)"
        while read line; do if [ $line = suspend ]; then kill -TSTP $$; else echo "got $line"; fi; done </dev/tty""")

    shown = terminal(shlex.join(conclave("run", *flags.split(), "sh", "app")) + "\n", "31 97\r\n")
    terminal("one\n", "got one")
    terminal(keys, "Stopped")
    # The shell watches only the command. A read of the program that is not yet interrupted would take the next key.
    status = Path("/proc", (runs.directory / "pid").read_text().strip(), "status")
    wait_until(lambda: "(stopped)" in status.read_text(), "the program has stopped")
    terminal("fg\ntwo\n", "got two")
    terminal("\x03", "bash-")
    terminal("echo code $?\n", "code 130")

    assert ("hunter2" in shown) == (flags == PLAIN)


def test_a_restart_restores_the_modes_of_the_terminal(runs, terminal):
    script = "stty -a; stty -echo; echo $PASSWORD; read line"
    terminal(shlex.join(conclave("run", "-watch", "-interval=100ms", PLAIN, "sh", "-c", script)) + "\n", "hunter2")

    runs.secret("app", PASSWORD="second")

    assert "echo" in terminal("", "second").split()
    terminal("\n", "bash-")


def test_parts_of_values_and_of_templates_are_masked(runs):
    runs.secret("app", ACCOUNT='{"user": "billing", "password": "sesame"}', HALF="abcdefgh")

    runs.start(MASKED + " -template=URL=pg://me:{{.HALF}}-more@db", "echo billing sesame abcdefgh-more").wait(60)

    assert runs.output == "billing ***** *****\n"
