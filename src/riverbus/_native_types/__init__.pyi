"""Import these names from `riverbus._native`: the modules here do not exist at run time."""
