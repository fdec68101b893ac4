"""Questions about people: who can make a request, and what one person holds. Nothing is stored for them.

`reader.py` has the records that the client may see, and `logins.py` the users and roles among them. `people.py` joins logins,
entities and tokens. `holders.py` lists every way to hold policies, and `decisions.py` judges a holder's request at a path
from `paths.py`. `objects/` has all such requests about one object. The other modules build responses.
`grants/` gives access, with ordinary policies and groups.
"""
