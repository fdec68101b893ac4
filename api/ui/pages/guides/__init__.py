"""Guided setups, which build on the pages of other areas.

`index.py` lists them and enables a mount. `methods.py` sets up a login, `team.py` onboards a team, and `proposals.py`
fills the forms that the steps of database, pki and ssh lead to. `backups.py` creates an archive, and
`restore_trial.py` tests it. `application.py` onboards an application on one of the `platforms.py`.
"""
