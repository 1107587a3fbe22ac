"""Code that all platforms of virtual machines share, to inspect and change a running machine."""
