"""The first minutes of a user, with real bookies and a new interpreter for each command."""
