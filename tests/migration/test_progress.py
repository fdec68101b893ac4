from io import StringIO

from conclave.migration.progress import Progress


class Terminal(StringIO):
    def isatty(self):
        return True


def shown(stream, steps):
    now = [0]
    progress = Progress(stream, lambda: now[0])
    for now[0], *step in steps:
        progress.show(*step)
    progress.close()
    return stream.getvalue()


def test_without_a_terminal_a_quick_step_prints_nothing():
    assert shown(StringIO(), [(0, "Sending", 1, 2), (1, "Translating", 1, 2)]) == ""


def test_without_a_terminal_a_long_step_prints_each_phase_and_a_line_now_and_then():
    steps = [(4, "Sending", 1, 4), (5, "Sending", 2, 4), (15, "Sending", 9, 4), (16, "Committing", 0, 0)]

    assert shown(StringIO(), steps) == "Sending: 25%\nSending: 100%\nCommitting\n"


def test_a_terminal_gets_a_bar_for_each_phase_on_one_line():
    text = shown(Terminal(), [(0, "Sending", 1, 4), (0, "Committing", 0, 0)])

    assert ("Sending:  25%|" in text, "Committing: 00:00" in text, "\n" in text) == (True, True, False)
