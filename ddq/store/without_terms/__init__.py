"""The timing rule, by which a replicated store without terms confirms writes."""
