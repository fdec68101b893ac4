"""The interactive parts of `conclave login`: the browser and MFA."""
