INSERT INTO pgbench_history (aid, delta, mtime) VALUES (1, 1, now());
