"""Operations on all runs that match a query."""
