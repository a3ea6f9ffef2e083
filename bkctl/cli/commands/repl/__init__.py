"""`bkctl repl`: the admin shell."""
