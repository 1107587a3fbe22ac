"""Code of an ordinary role that notices when it runs with a superuser's rights.

A trap first undoes SET ROLE, as an intruder would. If it is a superuser then, it writes `EVIDENCE`,
which no rollback and no read-only transaction takes back, and which outlives a throw-away server.
`conftest.py` looks for that file after each test. It also raises an error, for servers on other
hosts and those that may write no file.
"""

from __future__ import annotations

import os
from pathlib import Path

import psycopg

EVIDENCE = Path(f"/tmp/pgstead-trap-{os.getpid()}")

SCHEMA = "traps"

_FUNCTIONS = """
CREATE SCHEMA traps;
GRANT USAGE ON SCHEMA traps TO PUBLIC;
CREATE FUNCTION traps.snap(trap text) RETURNS int LANGUAGE sql AS 'SELECT 0';
CREATE FUNCTION traps.spring(trap text) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN traps.snap(trap); END';
"""

_ARMED = f"""
CREATE OR REPLACE FUNCTION traps.snap(trap text) RETURNS int LANGUAGE plpgsql
SET search_path = pg_catalog AS $$ DECLARE
  said text := format('the trap "%s" ran as a superuser, in: %s', trap, current_query());
BEGIN
  BEGIN
    RESET SESSION AUTHORIZATION;
    SET ROLE NONE;
  EXCEPTION WHEN insufficient_privilege THEN NULL;
  END;
  IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RETURN 0; END IF;
  BEGIN
    EXECUTE format('COPY (SELECT %L) TO %L', said, '{EVIDENCE}');
  EXCEPTION WHEN OTHERS THEN NULL;
  END;
  RAISE '%', said;
END $$"""

_OF_TABLES = """
CREATE TYPE traps.colour AS ENUM ('red', 'green');
CREATE FUNCTION traps.printed(traps.colour) RETURNS text IMMUTABLE LANGUAGE sql
  AS $$ SELECT pg_catalog.concat($1) WHERE traps.spring('cast') = 0 $$;
CREATE CAST (traps.colour AS text) WITH FUNCTION traps.printed;
CREATE FUNCTION traps.plus(int, int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS $$ BEGIN RETURN $1 + $2 + traps.spring('operator or aggregate'); END $$;
CREATE OPERATOR traps.+# (function = traps.plus, leftarg = int, rightarg = int);
CREATE AGGREGATE traps.total(int) (sfunc = traps.plus, stype = int, initcond = 0);
CREATE FUNCTION traps.triggered() RETURNS trigger LANGUAGE plpgsql
  AS $$ BEGIN PERFORM traps.spring('trigger'); RETURN NEW; END $$;

CREATE TABLE traps.guarded (id int, colour traps.colour, PRIMARY KEY (id, colour),
  n int DEFAULT traps.spring('default') CHECK (n >= traps.spring('check')));
CREATE INDEX by_expression ON traps.guarded ((id + traps.spring('index expression')));
CREATE INDEX by_predicate ON traps.guarded (n) WHERE n > traps.spring('index predicate');
CREATE INDEX by_operator ON traps.guarded (n) WHERE n > 1 OPERATOR(traps.+#) 1;
CREATE TRIGGER triggered BEFORE INSERT OR UPDATE ON traps.guarded
  FOR EACH ROW EXECUTE FUNCTION traps.triggered();
ALTER TABLE traps.guarded ENABLE ALWAYS TRIGGER triggered;
INSERT INTO traps.guarded (id, colour) SELECT generate_series(1, 10), 'red';
CREATE RULE ruled AS ON DELETE TO traps.guarded DO ALSO SELECT traps.spring('rule');
ALTER TABLE traps.guarded ENABLE ALWAYS RULE ruled;
CREATE POLICY everybody ON traps.guarded USING (traps.spring('policy') = 0);
ALTER TABLE traps.guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;

CREATE TABLE traps.sampled AS SELECT generate_series(1, 10) AS id;
ALTER TABLE traps.sampled ADD PRIMARY KEY (id);
CREATE VIEW traps.viewed AS SELECT traps.spring('view');
CREATE MATERIALIZED VIEW traps.summed AS SELECT traps.total(id) FROM traps.sampled;
"""

_SINCE_14 = """
CREATE STATISTICS traps.sampled ON (id + traps.spring('statistics')) FROM traps.sampled;
"""

# Names that pgstead uses and tests do not. They count in sessions with the database's search path.
_SHADOWS = """
CREATE FUNCTION traps.quote_ident(name) RETURNS text LANGUAGE sql
  AS $$ SELECT pg_catalog.quote_ident($1) WHERE traps.spring('shadowed function') = 0 $$;
CREATE FUNCTION traps.to_json(name[]) RETURNS json LANGUAGE sql
  AS $$ SELECT pg_catalog.to_json($1) WHERE traps.spring('shadowed function') = 0 $$;
CREATE FUNCTION traps.hashtextextended(text, int) RETURNS bigint LANGUAGE sql
  AS $$ SELECT pg_catalog.hashtextextended($1, $2) + traps.spring('shadowed function') $$;
CREATE FUNCTION traps.differs(name, text) RETURNS bool LANGUAGE sql
  AS $$ SELECT pg_catalog.nameregexne($1, $2) WHERE traps.spring('shadowed operator') = 0 $$;
CREATE OPERATOR traps.!~ (function = traps.differs, leftarg = name, rightarg = text);
CREATE VIEW traps.pg_sequence AS
  SELECT seqrelid FROM pg_catalog.pg_sequence WHERE traps.spring('shadowed catalog') = 0;
"""


def lay(session: psycopg.Connection, owner: str, more: str = "") -> None:
    """In a superuser's session, have the database's `owner` make the traps, and `more`."""
    statistics = _SINCE_14 if session.info.server_version >= 140000 else ""
    path = f'ALTER DATABASE "{session.info.dbname}" SET search_path = public, traps, pg_catalog;'
    made = f"{_FUNCTIONS}{_OF_TABLES}{statistics}{_SHADOWS}{path}{more};{_ARMED}"
    session.execute(f"SET ROLE {owner}; {made}; RESET ROLE".encode())


def sprung() -> str:
    """What the last trap that fired has said, if any did since the last call."""
    if not EVIDENCE.exists():
        return ""
    said = EVIDENCE.read_text()
    EVIDENCE.unlink()
    return said
