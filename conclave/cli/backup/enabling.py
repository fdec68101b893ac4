"""`backup enable`: turns a URL and a time to keep into the settings of an archive.

An existing archive keeps each setting that no flag names. Moving it, or deleting more of it, needs a confirmation.
All settings go into one write, so an interruption leaves all of them or none.

The *place* is the bucket or directory in the URL. Its *location* adds the endpoint, the region and the credentials. `before`
has the present settings of the archive, and is empty for a new one.

An archive writes a *base*, a full snapshot, once per `interval`, and keeps the newest `retain` bases. `formats/retention.py`
converts between these two settings and the time to keep.
"""

from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from conclave.cli.backup.archives import CONFIG, all_settings, keep_seconds_of, url_of
from conclave.cli.command import Call, doing
from conclave.cli.output import show_warnings
from conclave.client.errors import UsageError
from conclave.formats.durations import NANOSECONDS, parse_strict_duration_ns
from conclave.formats.retention import KEEP_SECONDS, format_days, kept_seconds, retains_by_time, schedule_for
from conclave.formats.text import clean_value, variable

NAME: Final = "offsite"
_KEYS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
_PLACE: Final = ("storage_type", "aws_s3_bucket", "path_prefix")
_OWN_FIELDS: Final = {*_PLACE, *_KEYS, "interval", "retain", "append_only", "aws_s3_endpoint", "aws_s3_region"}
"""The fields that the URL or a flag of their own sets, so that -set may not."""
_TEMPORARY_KEYS: Final = (
    "The credentials in your AWS_ variables are temporary, so backups would stop when they expire. "
    "Use -credentials=nodes for the role of the nodes, or -credentials=env to store them all the same"
)


class Enabling:
    """One run of the command. The constructor checks its input, and raises `UsageError`."""

    def __init__(self, call: Call) -> None:
        flags = call.flags
        self._call = call
        self._name = clean_value(flags.text("name"))
        self._endpoint = clean_value(flags.text("endpoint"))
        self._region = clean_value(flags.text("region"))
        self._credentials = clean_value(flags.text("credentials"))
        self._keep_seconds = _seconds(call, "keep")
        self._interval_seconds = _seconds(call, "interval")
        self._is_confirmed = flags.boolean("yes")
        self._extra_fields = dict[str, Any](flags.pairs("set"))
        if reserved := sorted(self._extra_fields.keys() & _OWN_FIELDS):
            raise UsageError(f"-set cannot change {reserved[0]}; the URL or another flag does that")
        if flags.is_given("append-only"):
            self._extra_fields["append_only"] = flags.boolean("append-only")
        if self._credentials not in ("", "env", "nodes"):
            raise UsageError('-credentials is "env" or "nodes"')
        self._place = _place_of(clean_value(call.argument(0)))
        if self._place["storage_type"] == "local" and (self._endpoint or self._region or self._credentials):
            raise UsageError("-endpoint, -region and -credentials are for a bucket, not for a directory")

    def run(self) -> str:
        """Create or change the archive, and return its name."""
        existing = all_settings(self._call)
        names_at_place = [name for name, each in existing.items() if url_of(each) == url_of(self._place)]
        if len(names_at_place) > 1 and not self._name:
            raise UsageError(f"Several archives have this URL; choose one with -name: {', '.join(names_at_place)}")
        default_name = names_at_place[0] if names_at_place else NAME
        name = self._name or default_name
        before = existing.get(name, {})
        fields = self._location(before) | self._schedule(before) | self._extra_fields
        if before:
            effects = _losses(name, before, before | fields)
            if not self._is_confirmed:
                self._call.confirm(effects)
            elif effects:
                self._call.warn("\n".join(effects))
        else:
            # An earlier archive may have left more bases in the place than `retain`. The server then raises `retain`.
            fields.setdefault("keep_existing", True)
        with doing("Error enabling backups"):
            response = self._call.client.needing_results().replaced(wrap_ttl="").write(f"{CONFIG}/{name}", fields)
        show_warnings(self._call, response.warnings if response else None)
        return name

    def _schedule(self, before: dict[str, Any]) -> dict[str, int]:
        keep_seconds = self._keep_seconds
        if before and not keep_seconds:
            keep_seconds = keep_seconds_of(before)
        wanted_interval = self._interval_seconds or before.get("interval", 0)
        try:
            interval, retain = schedule_for(keep_seconds or KEEP_SECONDS, wanted_interval)
        except ValueError as error:
            raise UsageError(f"Invalid -keep or -interval: {error}") from None
        return {"interval": interval, "retain": retain}

    def _location(self, before: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of the place and its credentials. The AWS_ variables are defaults only for a new bucket."""
        if self._place["storage_type"] == "local":
            return dict(self._place)
        if before.get("aws_s3_bucket") == self._place["aws_s3_bucket"]:
            return self._same_bucket(before)
        return self._new_bucket()

    def _new_bucket(self) -> dict[str, Any]:
        endpoint = self._endpoint or self._variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
        region = self._region or self._variable("AWS_REGION", "AWS_DEFAULT_REGION")
        fields: dict[str, Any] = {**self._place, **_endpoint_fields(endpoint)}
        if region:
            fields["aws_s3_region"] = region
        return fields | self._new_keys()

    def _same_bucket(self, before: dict[str, Any]) -> dict[str, Any]:
        fields: dict[str, Any] = dict(self._place)
        del fields["storage_type"]  # With it, the server would reset the omitted settings.
        if self._endpoint and self._endpoint.rstrip("/") != before["aws_s3_endpoint"].rstrip("/"):
            fields |= _endpoint_fields(self._endpoint)
        if self._region:
            fields["aws_s3_region"] = self._region
        if self._credentials:
            return fields | self._new_keys()
        key_id = self._keys_in_variables()["aws_access_key_id"]
        if key_id and key_id != before["aws_access_key_id"]:
            self._call.warn("The archive keeps its credentials. To replace them with yours, add -credentials=env.")
        return fields

    def _new_keys(self) -> dict[str, str]:
        """Return the credentials to store. With empty ones, the nodes use their own role."""
        if self._credentials == "nodes":
            return dict.fromkeys(_KEYS, "")
        keys = self._keys_in_variables()
        key_id, secret, session = keys.values()
        if session and not self._credentials:
            raise UsageError(_TEMPORARY_KEYS)
        uses_keys = bool(key_id or secret) or self._credentials == "env"
        if uses_keys and not (key_id and secret):
            raise UsageError("Set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use -credentials=nodes")
        return keys

    def _keys_in_variables(self) -> dict[str, str]:
        return {name: self._variable(name.upper()) for name in _KEYS}

    def _variable(self, *names: str) -> str:
        _, value = variable(self._call.environment, *names)
        return value


def _endpoint_fields(endpoint: str) -> dict[str, Any]:
    return {"aws_s3_endpoint": endpoint, "aws_s3_force_path_style": bool(endpoint)}


def _seconds(call: Call, flag: str) -> int:
    """Return a flag's duration, rounded up to whole seconds; 0 if the flag is not given.

    A number without a unit is rejected: "7" would mean seconds, where people think of days.
    """
    if not call.flags.is_given(flag):
        return 0
    text = clean_value(call.flags.text(flag))
    try:
        lacks_unit = text[-1:].isdigit()
        nanoseconds = 0 if lacks_unit else parse_strict_duration_ns(text)
    except ValueError:
        nanoseconds = 0
    if nanoseconds <= 0:
        raise UsageError(f"Invalid -{flag}: expected a positive duration with a unit, such as 7d or 12h")
    return -(-nanoseconds // NANOSECONDS)


def _place_of(url: str) -> dict[str, str]:
    if url.startswith(("/", "file:///")):
        path = Path(url if url.startswith("/") else unquote(url.removeprefix("file://")))
        return {"storage_type": "local", "path_prefix": str(path)}
    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    if not (url.startswith("s3://") and bucket) or "@" in bucket:
        raise UsageError("URL is s3://BUCKET/PREFIX, or the absolute path of a directory that all nodes share")
    return {"storage_type": "aws-s3", "aws_s3_bucket": bucket, "path_prefix": prefix.strip("/")}


def _losses(name: str, before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """Return the effects that need a confirmation."""
    effects = []
    kept = format_days(keep_seconds_of(after))
    if _where(before) != _where(after):
        effects.append(
            f'This moves the archive "{name}" from {_where(before)} to {_where(after)}. '
            "Its backups stay in the old place, and its retention applies to those in the new one. "
            "To keep both archives, choose another -name."
        )
    if after.get("append_only"):  # Such an archive deletes nothing.
        return effects
    if keep_seconds_of(after) < keep_seconds_of(before) or before.get("append_only"):
        old = "everything" if before.get("append_only") else format_days(keep_seconds_of(before))
        effects.append(f'The archive "{name}" keeps {old}. This shortens that to {kept}, and deletes older backups.')
    if after["retain"] < before["retain"] and not _retains_by_time(before, after):
        span = format_days(kept_seconds(before["interval"], after["retain"]))
        effects.append(f"Only the newest {after['retain']} snapshots stay. The present ones may span {span} or less.")
    return effects


def _retains_by_time(before: dict[str, Any], after: dict[str, Any]) -> bool:
    """Tell whether the archive certainly keeps its base snapshots for the whole period, even if they exceed `retain`.

    Two cases are uncertain, and give False. A server whose settings lack `append_only` only counts base snapshots. And if
    -set changes one of the deciding settings, the new value is still unparsed text.
    """
    is_known = "append_only" in before and all(
        before.get(it) == after.get(it) for it in ("sync_interval", "local_max_space")
    )
    return is_known and retains_by_time(before["sync_interval"], before.get("local_max_space", 0))


def _where(settings: dict[str, Any]) -> str:
    files = f"{url_of(settings)}/{settings['file_prefix']}*"
    if settings["storage_type"] != "local" and settings["aws_s3_endpoint"]:
        return f"{files} at {settings['aws_s3_endpoint']}"
    return files
