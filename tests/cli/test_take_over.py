"""`operator take-over`, against a client that returns what would be given up."""

import io
from unittest.mock import Mock

import pytest

from conclave.cli.command import Call
from conclave.cli.commands.take_over import take_over
from conclave.client.errors import CommandError, ServerError


def called(*flags, effects=("Writes are given up.",), obstacles=()):
    values = Mock(strings=lambda _: [], boolean=lambda name: name in flags)
    call = Call(values, [], environment={}, stdin=io.StringIO(), stdout=io.StringIO(), stderr=io.StringIO())
    client = call._client = Mock()
    client.needing_results().replaced.return_value, client.write.return_value = client, None
    client.fetch.return_value = {"data": {"id": "shown", "effects": effects, "obstacles": obstacles}}
    return call


def test_nothing_is_given_up_without_an_answer():
    with pytest.raises(CommandError, match="-yes"):
        take_over.run(call := called("force"))

    call.client.write.assert_not_called()


@pytest.mark.parametrize("flags", [(), ("force",)])
def test_the_answer_names_what_was_shown(flags):
    take_over.run(call := called("yes", *flags))

    call.client.write.assert_called_once_with("sys/take-over", {"id": "shown", "force": bool(flags)})
    assert "Writes are given up." in call.stdout.getvalue()


def test_an_archive_that_stays_paused_is_an_error():
    with pytest.raises(ServerError, match="stays paused"):
        take_over.run(called(effects=(), obstacles=["It stays paused."]))
