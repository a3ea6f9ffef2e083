"""The parts of `render.RowWriter`: columns, the selection of rows, and the output formats."""
