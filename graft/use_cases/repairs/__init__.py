"""Commands that continue a run or reuse its results, and the checks that may refuse them."""
