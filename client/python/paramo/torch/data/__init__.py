"""The data position: which worker takes which batch, and what is trained."""
