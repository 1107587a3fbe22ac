"""Give a database the partitions of another, in which a tool such as pg_partman is at work."""

from __future__ import annotations

from dataclasses import dataclass, field

from pgstead.clusters.imports import owners
from pgstead.clusters.imports.catalog import OWN
from pgstead.clusters.imports.rows import both
from pgstead.clusters.imports.sides import Database, literal

_PLACES = f"""SET jit = off; {OWN}
SELECT name, inhparent::regclass::text, pg_get_expr(relpartbound, 0)
FROM relations LEFT JOIN pg_inherits ON inhrelid = oid AND relispartition
WHERE relkind IN ('r', 'p') ORDER BY (SELECT count(*) FROM pg_partition_ancestors(oid)), name"""

# What a partition does not get from its parent. `roles` are those that can be granted to.
_DEFINITION = """
WITH partition AS (SELECT oid::regclass AS id, * FROM pg_class WHERE oid = {name}::regclass)
SELECT statement FROM partition, LATERAL (
  SELECT 1, format('CREATE %s TABLE %s PARTITION OF %s %s %s',
    CASE relpersistence WHEN 'u' THEN 'UNLOGGED' END, id, inhparent::regclass,
    pg_get_expr(relpartbound, 0), 'PARTITION BY ' || pg_get_partkeydef(id))
  FROM pg_inherits WHERE inhrelid = id
  UNION ALL SELECT 2, format('ALTER TABLE %s ADD CONSTRAINT %I %s', id, conname,
    pg_get_constraintdef(c.oid))
  FROM pg_constraint c WHERE conrelid = id AND contype IN ('c', 'p', 'u', 'x')
    AND conparentid = 0 AND coninhcount = 0
  UNION ALL SELECT 3, pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = id AND indisvalid
    AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = indexrelid)
    AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = indexrelid AND contype <> 'f')
  UNION ALL SELECT 4, format('ALTER TABLE %s %s', id, setting) FROM unnest(ARRAY[
    CASE relreplident WHEN 'f' THEN 'REPLICA IDENTITY FULL' END,
    (SELECT format('REPLICA IDENTITY USING INDEX %I', i.relname) FROM pg_index
      JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = id AND indisreplident),
    CASE WHEN relrowsecurity THEN 'ENABLE ROW LEVEL SECURITY' END,
    CASE WHEN relforcerowsecurity THEN 'FORCE ROW LEVEL SECURITY' END]) AS setting
  WHERE setting IS NOT NULL
  UNION ALL SELECT 5, format('GRANT %s ON %s TO %s %s', privilege_type, id,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
    CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
  FROM aclexplode(relacl) WHERE grantee <> relowner AND privilege_type <> 'MAINTAIN'
    AND (grantee = 0 OR grantee::regrole::text = ANY ({roles}::text[]))
) AS statements (step, statement) ORDER BY step"""

_OWNER = "SELECT relowner::regrole::text FROM pg_class WHERE oid = {name}::regclass"


@dataclass(slots=True)
class Plan:
    """Statements that take partitions from their `parents`, and others that give them some.

    `new` are those to create, each with its parent.
    """

    parents: set[str] = field(default_factory=set)
    detaching: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)
    new: dict[str, str] = field(default_factory=dict)
    attaching: list[tuple[str, str]] = field(default_factory=list)

    @property
    def removing(self) -> list[str]:
        """What has to run before rows are written: a default partition may take their range."""
        return self.detaching + [f"DROP TABLE {name}" for name in self.dropped]


def plan(origin: Database, copy: Database) -> Plan:
    """What `copy` needs to have the partitions of `origin`."""
    wanted, there = both(_places, origin, copy)
    found = Plan()
    for name, (parent, _) in there.items():
        if parent and name in wanted and wanted[name] != there[name]:
            found.detaching.append(f"ALTER TABLE {parent} DETACH PARTITION {name}")
        elif parent in wanted and name not in wanted:
            found.dropped.append(name)
        else:
            continue
        found.parents.add(parent)
    for name, (parent, bound) in wanted.items():
        if not parent or wanted[name] == there.get(name):
            continue
        found.parents |= {parent} & there.keys()
        if name in there:
            found.attaching.append((name, f"ALTER TABLE {parent} ATTACH PARTITION {name} {bound}"))
        else:
            found.new[name] = parent
    return found


def _places(database: Database) -> dict[str, tuple[str, str]]:
    """Each table with its parent and its bound, if it is a partition; parents come first."""
    return {name: (parent or "", bound) for name, parent, bound in database.rows(_PLACES)}


def add(origin: Database, copy: Database, planned: Plan) -> None:
    """Create and attach, once the default partitions have lost the rows of those ranges.

    A partition whose owner the login cannot become gets the owner of its parent.
    """
    roles = owners.roles(copy) if planned.new else {}
    for name, parent in planned.new.items():
        asked = _DEFINITION.format(name=literal(name), roles=literal(list(roles)))
        has_code = owners.has_code(origin, name) or owners.has_code(copy, parent)
        _run(copy, parent, origin.column(asked), has_code=has_code)
        owner = origin.value(_OWNER.format(name=literal(name)))
        if not roles.get(owner):
            owner = copy.value(_OWNER.format(name=literal(parent)))
        copy.rows(f"ALTER TABLE {name} OWNER TO {owner}")
    for name, statement in planned.attaching:
        _run(copy, name, [statement], has_code=owners.has_code(origin, name))


def _run(copy: Database, relation: str, statements: list[str], *, has_code: bool) -> None:
    with owners.computing(copy):
        if has_code:
            owners.run(copy, relation, statements)
        else:
            copy.rows(";".join(statements))
