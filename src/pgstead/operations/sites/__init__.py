"""A second site: following another cluster, promotion, and rejoining afterwards."""
