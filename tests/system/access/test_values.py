"""The comparison of a secret's values."""

from base64 import b64encode

import pytest

from conclave.system.access.exposure.values import may_have, secrets_in

TOKEN = "x7Kq92LmPz04Rt5Vw8Yb"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("postgres://app:pw@db1/shop", "postgres://app:pw@db2/shop"),
        ("postgres://app:p%40w@db1/shop", "p@w"),
        ("redis://:a/b@db1", "redis://:a/b@db2"),
        ("app:pw@tcp(db1)/shop", "app:pw@tcp(db2)/shop"),
        ("app/pw@db1", "app/pw@db2"),
        ("app:pw", "shop:pw"),
        ("host=db1 password=pw", "host=db2 password=pw"),
        ('{"host": "db1", "api_key": "pw"}', '{"host": "db2", "api_key": "pw"}'),
        (f"https://a.example/hook/{TOKEN}", f"https://b.example/hook/{TOKEN}"),
        ("pw", "Bearer pw"),
        ({"db": {"host": "db1", "password": "pw"}}, {"other": ["db2", "pw"]}),
        (1234, "1234"),
        ("app|Tr0ub4dor", "app2|Tr0ub4dor"),
        tuple(f"-----BEGIN KEY-----{end}MIIa{end}MIIb{end}-----END KEY-----" for end in ("\n", "\\n")),
        tuple(f"jdbc:postgresql://{it}:5432/a?{it}=1&password=Xk29@fjq0" for it in ("db1", "db2")),
        ("amqp://app:pw@mq1,amqp://app:pw@mq2", "amqp://app:pw@mq3"),
        tuple(f"postgres://app:{it}@db/a?sslpassword=Keep1234x" for it in ("old", "new")),
        ("https://a.example/x?auth=Tr0ub4dor", "ftp://b.test/y?auth=Tr0ub4dor"),
        ('{"api_key":"old1","pw":"Tr0ub4dor"}', '{"api_key":"new1","pw":"Tr0ub4dor"}'),
        ("k9(Xq;7&Lm?2z", "password=k9(Xq;7&Lm?2z"),
        ("Tr0ub4dor", "mysql -uapp -pTr0ub4dor"),
        (" ".join(f"word{each}" for each in range(300)), "other"),
        *(
            (text.format("db1"), text.format("db2"))
            for text in (
                'host     = "{}"\npassword  = "Tr0ub4dor"',
                "<host>{}</host><pw>Tr0ub4dor</pw>",
                "{}:5432:shop:app:Tr0ub4dor",
                "machine {} login app password Tr0ub4dor",
                "DB={}\nDB_PW=Tr0ub4dor",
            )
        ),
        (b64encode(b"db1 Tr0ub4dor").decode(), b64encode(b"other-db Tr0ub4dor").decode()),
    ],
)
def test_a_kept_password_is_found(before, after):
    assert may_have(after, secrets_in(before))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            "postgres://app:old@prod-cluster-0123456789.example:5432/shop",
            "postgres://app:new@prod-cluster-0123456789.example:5432/shop",
        ),
        ("postgres://app:old@db/shop?sslmode=require", "postgres://app:new@db/shop?sslmode=require"),
        ("host=db1 password=old", "host=db2 password=new"),
        ("old-password", "new-password"),
        tuple(f"eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0.{each}" for each in ("c2lnbmF0dXJlMQ", "c2lnbmF0dXJlMg")),
        ("pw-1", "pw-10"),
        ("correct horse", "battery staple"),
        tuple(
            f"-----BEGIN PRIVATE KEY-----\nb3BlbnNzaC1r\n{each}\n-----END PRIVATE KEY-----\n"
            for each in ("MIIa", "MIIb")
        ),
        ({"password": "old", "tls": True, "note": ""}, {"password": "new", "tls": True, "note": ""}),
    ],
)
def test_a_replaced_password_is_not_found(before, after):
    assert not may_have(after, secrets_in(before))
