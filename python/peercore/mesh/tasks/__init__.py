"""Tasks: a submitter keeps its jobs, and gives them to the workers that offer room."""
