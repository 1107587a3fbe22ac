"""The function in PostgreSQL by which a connection pooler checks passwords.

It is in the database postgres only, so that no dump of a user's database has it. It tells nothing
about superusers, replication and expired passwords. Whoever can change it decides who logs in, so
it and its schema belong to a superuser alone, also where somebody made something of that name.
"""

from __future__ import annotations

from pgstead.clients.postgres import PostgresClient

_BODY = """
  select rolname, rolpassword from pg_authid
  where rolname = wanted and rolcanlogin and not rolsuper and not rolreplication
    and (rolvaliduntil is null or rolvaliduntil > now())
"""

_ENSURE = f"""
create schema if not exists pgbouncer;
alter schema pgbouncer owner to current_user;
do $$
declare
  one text;
begin
  for one in select oid::regprocedure from pg_proc
    where pronamespace = 'pgbouncer'::regnamespace and proname = 'secret_of'
  loop
    execute 'drop routine ' || one;
  end loop;
  create function pgbouncer.secret_of(wanted text)
    returns table (usename name, passwd text)
    language sql stable security definer set search_path = pg_catalog, pg_temp
    as $body${_BODY}$body$;
  for one in select 'public' union select quote_ident(rolname) from pg_roles
    where rolname <> current_user and oid in (
      select grantee from pg_proc join pg_namespace on pg_namespace.oid = pronamespace,
        aclexplode(proacl || nspacl) where nspname = 'pgbouncer')
  loop
    execute 'revoke create on schema pgbouncer from ' || one || ' cascade';
    execute 'revoke all on function pgbouncer.secret_of from ' || one;
  end loop;
  if to_regrole('pg_use_reserved_connections') is not null then
    grant pg_use_reserved_connections to pgbouncer;
  end if;
  foreach one in array '{{pg_stat_get_activity(integer), pg_lock_status()}}'::text[] loop
    if not has_function_privilege('pgbouncer', one, 'execute') then  -- it counts the sessions
      execute 'grant execute on function ' || one || ' to pgbouncer';
    end if;
  end loop;
end $$;
grant select on pg_catalog.pg_roles to pgbouncer;  -- also if PUBLIC may not
grant connect on database postgres to pgbouncer;
grant usage on schema pgbouncer to pgbouncer;
grant execute on function pgbouncer.secret_of to pgbouncer;
"""  # noqa: S608 - constants only

_READY = """
select bool_and(
  prosrc = %s and prosecdef and proconfig is not distinct from '{"search_path=pg_catalog, pg_temp"}'
  and pg_get_function_arguments(pg_proc.oid) = 'wanted text'
  and (select bool_and(rolsuper) from pg_roles where oid in (proowner, nspowner))
  and has_database_privilege(pooler.oid, 'postgres', 'connect')
  and (coalesce(current_setting('reserved_connections', true), '0') = '0'
    or pg_has_role(pooler.oid, to_regrole('pg_use_reserved_connections'), 'usage'))
  and has_function_privilege(pooler.oid, 'pg_stat_get_activity(integer)', 'execute')
  and has_function_privilege(pooler.oid, 'pg_lock_status()', 'execute')
  and has_table_privilege(pooler.oid, 'pg_catalog.pg_roles', 'select')
  and has_schema_privilege(pooler.oid, pronamespace, 'usage')
  and array(select grantee from aclexplode(proacl) where grantee <> proowner) = array[pooler.oid]
  and not exists (
    select from aclexplode(nspacl) where privilege_type = 'CREATE' and grantee <> nspowner))
from pg_proc join pg_namespace on pg_namespace.oid = pronamespace, pg_roles as pooler
where nspname = 'pgbouncer' and proname = 'secret_of' and pooler.rolname = 'pgbouncer'
"""

_REMOVE = """
do $$
begin
  drop function pgbouncer.secret_of(text);
  begin
    drop schema pgbouncer;
  exception when dependent_objects_still_exist then
    null;
  end;
end $$
"""


def is_ready(server: PostgresClient) -> bool:
    """Whether the database that it is connected to has the function, as it should be."""
    return bool(server.rows(_READY, _BODY)[0][0])


def make_ready(server: PostgresClient) -> None:
    """Make the function in the database that it is connected to."""
    if not is_ready(server):
        with server.transaction():
            server.rows(_ENSURE)


def databases(server: PostgresClient) -> list[str]:
    """The databases that may have a copy of the function, templates too.

    The shared catalog pg_shdepend knows where the pooler's role may call a function.
    """
    rows = server.rows(
        "select datname from pg_catalog.pg_database"
        " where datallowconn and datname <> 'postgres' and datconnlimit <> -2"
        " and oid in (select dbid from pg_shdepend where classid = 'pg_proc'::regclass"
        " and refclassid = 'pg_authid'::regclass and refobjid = to_regrole('pgbouncer')) order by 1"
    )
    return [row[0] for row in rows]


def has_copy(server: PostgresClient) -> bool:
    """Whether the database has the function: from an earlier release, or from a dump of one."""
    found = server.rows(
        "select 1 from pg_proc where oid = to_regprocedure('pgbouncer.secret_of(text)')"
        " and prosrc = %s",
        _BODY,
    )
    return bool(found)


def remove_copy(server: PostgresClient) -> None:
    """Remove the function from the database, and its schema unless a user has something in it."""
    if has_copy(server):
        server.rows(_REMOVE)
