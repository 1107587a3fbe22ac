"""address_holders ADDRESS OWN: print who has ADDRESS in the network of this host's OWN address."""

from __future__ import annotations

import json
import sys

from pgstead.agent.on_call.virtual_ip import holders_of

HERE = "here"
"""Stands for this host. Others are named by their hardware addresses."""

if __name__ == "__main__":
    print(json.dumps(holders_of(sys.argv[1], HERE, {HERE: sys.argv[2]})))
