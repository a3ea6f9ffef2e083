"""The filter language of the commands and of `top`, and the quantities that it shares with options."""
