"""The rows of the benchmark `breadth`. Each file has the `SCENES` of one subject."""
