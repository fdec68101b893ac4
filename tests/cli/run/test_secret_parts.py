import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from conclave.cli.run.masking import patterns_of
from conclave.cli.run.secret_parts import PARTS_MAX, secret_parts

HARMLESS = "billing db.example.com 5432 verify-full service_account production true shop-europe-123456"


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ('{"user": "billing", "type": "service_account", "stage": "production", "password": "sesame"}', "sesame"),
        ('\ufeff[{"db": {"port": 5432, "clientSecret": "a\\u0026b\\"c"}}]', 'a&b"c'),
        (json.dumps({"inner": json.dumps({"url": "pg://billing:p%40ss@db.example.com"})}), "p@ss"),
        ('{"stripe": "sk_live_1", "pin": 4711}', "sk_live_1"),
        ('{"passwords": {"db": "sesame"}}', "sesame"),
        ('{"auths": {"r": {"auth": "YmlsbGluZzpzZXNhbWU="}}}', "sesame"),
        ("{'user': 'billing', 'pin': 4711,}", "4711"),
        ("pg://billing:p%40ss@db.example.com:5432/shop?sslmode=verify-full", "p%40ss"),
        ("redis://:p@s/s#@db.example.com", "p@s/s#"),
        ("jdbc:pg://db.example.com:5432/shop?user=billing&password=a+b%21&ssl=true", "a b!"),
        ("jdbc:oracle:thin:billing/sesame@db.example.com", "sesame"),
        ("https://ghp_abc123@db.example.com/shop", "ghp_abc123"),
        ("https://db.example.com/production/0123456789abcdefXYZ", "0123456789abcdefXYZ"),
        ("billing:sesame@tcp(db.example.com:5432)/shop", "sesame"),
        (r"host=db.example.com password = 'it\'s mine' dbname=shop", "it's mine"),
        ("user=billing password=a;b&c port=5432", "a;b&c"),
        ("Server=db.example.com;User Id=billing;Password=open sesame;Encrypt=true", "open sesame"),
        ("PASSWORD_DB=sesame\nTOKEN_TYPE=service_account", "sesame"),
        ("password: >-\n  sesame\nuser: billing", "sesame"),
        ("{'db': {'password': 'sesame'}}", "sesame"),
        ("$db['password'] = 'sesame';", "sesame"),
        ('keys = [\n  "old",\n  "sesame",\n]', "sesame"),
        ("tokens: [old, sesame]", "sesame"),
        ("masterauth sesame", "sesame"),
        ("ApiKey sesame", "sesame"),
        ("UID=billing;PWD={a;b}}c}", "a;b}c"),
        ('STAGE=production\r\nexport API_KEY="a b\\nc" # new\r\n', "a b\nc"),
        ("[shop]\nuser = billing\naws_secret_access_key = open sesame ; old", "open sesame"),
        ("db:\n  user: billing\n  password: open sesame\n", "open sesame"),
        ("<s><username>billing</username><password>a&amp;bc</password></s>", "a&bc"),
        ("machine db.example.com login billing password sesame", "sesame"),
        (r"-----BEGIN PRIVATE KEY-----\nMIIE\nAQAB\n-----END PRIVATE KEY-----", "AQAB"),
        ("billing/sesame@db.example.com:5432/shop", "sesame"),
        ("db.example.com:5432:shop:billing:ses\\:ame\n", "ses:ame"),
        ("db.example.com:5432\nbilling:Sesame-1", "Sesame-1"),
        ("pg://billing:open sesame@db.example.com", "open sesame"),
        ("--user billing --verbose --api-key 'open sesame'", "open sesame"),
        ("app:\n  tokens:\n  - sesame\n  hosts:\n  - db.example.com\n", "sesame"),
        ("passwords:\n  db: &main sesame\nuser: billing", "sesame"),
        ("0123456789abcdefXYZ,0123456789abcdefUVW", "0123456789abcdefUVW"),
        ('<password plain="true">sesame</password>', "sesame"),
        ("<password><![CDATA[a<b]c]]></password>", "a<b]c"),
        ("define( 'DB_USER', 'billing' ); define( 'DB_PASSWORD', 'sesame' );", "sesame"),
        ("eyJwYXNzd29yZCI6\nInNlc2FtZSJ9\n", "sesame"),
        ("PASSWORD_PROD_DB=sesame", "sesame"),
        ("password=a<bc", "a&lt;bc"),
        ("password=sésame", r"s\xc3\xa9same"),
        ('{"project_id": "shop-europe-123456", "source": "a/billing@sha256:1", "token_id": "sesame"}', "sesame"),
        ("Authorization: Bearer sesame", "sesame"),
    ],
)
def test_the_secret_part_is_masked_and_harmless_words_are_not(text, part):
    patterns, is_complete = patterns_of(text)

    assert (part.encode() in patterns, is_complete) == (True, True)
    assert [each for each in patterns if each in HARMLESS.encode()] == []


@pytest.mark.parametrize("text", ["a=" * 30_000, json.dumps([f"key-{number}" for number in range(2000)])], ids=len)
def test_the_search_stops_at_its_limits_and_says_so(text):
    parts, is_complete = secret_parts(text)

    assert (len(parts) <= PARTS_MAX, is_complete) == (True, False)


@given(st.text("a=:/@\"'{}[]\\%&#; \né", min_size=4))
@example('{"key": "half\\ud800"}')
@example("[" * 5000)
def test_a_malformed_text_is_still_masked_as_a_whole(text):
    assert text.encode() in patterns_of(text)[0]


@pytest.mark.parametrize(
    ("text", "part"), [('{"users":{"db":"Zq81-very-secret"}}', "Zq81-very-secret"), ("pg://u:12/ab@h", "12/ab")]
)
def test_a_password_in_a_place_that_looks_harmless_is_found(text, part):
    assert part in secret_parts(text)[0]


@pytest.mark.parametrize(
    "form",
    [
        '"app" "%s"',
        "user app on >%s ~*",
        "a:%s,b:x",
        "neo4j/%s",
        "ALTER ROLE a PASSWORD '%s'",
        "mysql -p%s",
        "curl -u a:%s h",
    ],
)
def test_a_password_is_found_by_its_place_in_a_command_or_a_list_of_users(form):
    assert "hunter22" in secret_parts(form % "hunter22")[0]
