import pytest

from conclave.config.reader import ConfigError, load

URL = "http://127.0.0.1:4318"
ENDPOINT = f'endpoint = "{URL}"\n'


@pytest.fixture
def read(tmp_path):
    def read(keys, **variables):
        file = tmp_path / "server.hcl"
        block = "" if keys is None else f"traces {{\n{keys}\n}}"
        file.write_text(f'storage "inmem" {{}}\nlistener "tcp" {{ tls_disable = true }}\n{block}')
        return load([file], {f"OTEL_{name}": value for name, value in variables.items()}).config.traces

    return read


def test_variables_alone_do_not_turn_traces_on(read):
    assert read(None, EXPORTER_OTLP_ENDPOINT=URL) is None


@pytest.mark.parametrize("variables", [{"SDK_DISABLED": "True"}, {"TRACES_EXPORTER": "none"}])
def test_variables_turn_traces_off(read, variables):
    assert read(ENDPOINT, **variables) is None


@pytest.mark.parametrize(
    ("keys", "variables", "path"),
    [
        (ENDPOINT, {"EXPORTER_OTLP_TRACES_ENDPOINT": f"{URL}/other"}, "/v1/traces"),
        (f'endpoint = " {URL}/own "', {}, "/own"),
        ("", {"EXPORTER_OTLP_ENDPOINT": f"{URL}/base/\n"}, "/base/v1/traces"),
        ("", {"EXPORTER_OTLP_ENDPOINT": f"{URL}/base", "EXPORTER_OTLP_TRACES_ENDPOINT": f"{URL}/own"}, "/own"),
    ],
)
def test_the_most_specific_endpoint_counts(read, keys, variables, path):
    assert read(keys, **variables).endpoint == URL + path


def test_keys_override_variables(read):
    variables = {
        "TRACES_SAMPLER": "traceidratio",
        "TRACES_SAMPLER_ARG": "0.5",
        "EXPORTER_OTLP_HEADERS": "a=1,B=x%20y\n",
    }

    plain, keyed = read(ENDPOINT, **variables), read(f'{ENDPOINT}sample_ratio = 0\nheaders {{ A = "2" }}', **variables)

    assert (plain.sample_ratio, plain.follow_clients, plain.headers) == (0.5, False, {"a": "1", "b": "x y"})
    assert (keyed.sample_ratio, keyed.headers) == (0, {"a": "2", "b": "x y"})


@pytest.mark.parametrize(
    ("keys", "variables", "message"),
    [
        ("", {}, "set endpoint"),
        ('endpoint = "user:hidden@127.0.0.1:4318"', {}, "expected a URL"),
        ('endpoint = "http://127.0.0.1:hidden"', {}, "expected a URL"),
        (f"{ENDPOINT}sample_ratio = 1.5", {}, "not between 0 and 1"),
        (f'{ENDPOINT}sample_ratio = "nan"', {}, "not between 0 and 1"),
        (f'{ENDPOINT}sample_ratio = "10%"', {}, "not a number"),
        (f'{ENDPOINT}headers {{ a = "hidden\\nline" }}', {}, "HTTP does not allow"),
        (f'{ENDPOINT}tls_ca_file = "ca.pem"', {}, "https"),
        (f'{ENDPOINT}tls_key_file = "key.pem"', {}, "needs tls_cert_file"),
        (ENDPOINT, {"EXPORTER_OTLP_HEADERS": "Bearer hidden"}, "OTEL_EXPORTER_OTLP_HEADERS: expected name=value"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(read, keys, variables, message):
    with pytest.raises(ConfigError, match=message) as caught:
        read(keys, **variables)

    assert "hidden" not in str(caught.value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("OTEL_TRACES_SAMPLER", "xray"),
        ("OTEL_TRACES_SAMPLER_ARG", "endpoint=a"),
        ("OTEL_TRACES_SAMPLER_ARG", "nan"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
    ],
)
def test_an_unsupported_value_of_a_variable_is_ignored_with_a_warning(tmp_path, name, value):
    file = tmp_path / "server.hcl"
    file.write_text('storage "inmem" {}\nlistener "tcp" { tls_disable = true }\ntraces { sample_ratio = 0.5 }')

    loaded = load([file], {"OTEL_EXPORTER_OTLP_ENDPOINT": URL, "OTEL_TRACES_SAMPLER": "traceidratio", name: value})

    assert loaded.config.traces.sample_ratio == 0.5
    assert any(each.startswith(f"{name} is ignored") for each in loaded.warnings)
