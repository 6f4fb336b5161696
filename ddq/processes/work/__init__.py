"""The supervision of ``ddq work``: a parent that watches the children which run the tasks."""
