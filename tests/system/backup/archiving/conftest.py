import pytest

from conclave.system.backup.archiving import archiver, writer


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(writer, "LOOK_SECONDS", 0.01)
    monkeypatch.setattr(writer, "SEGMENT_RETRY_SECONDS", 0.02)
    monkeypatch.setattr(archiver, "LOOK_SECONDS", 0.01)
    monkeypatch.setattr(archiver, "WAIT_SECONDS_MAX", 30)
