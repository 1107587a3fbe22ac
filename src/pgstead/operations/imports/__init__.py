"""`pgstead import`: check, copy and follow, cut over, and return or finish."""
