"""Which relations show the rows of a table without its row-level security."""

# A query obeys only the policies of the table that it names, not those of its parents or children.
# A view reads with its owner's rights. With security_invoker it reads with the caller's, even
# inside another view; but a materialized view stores whatever its owner saw.
BYPASSES = """
holders (oid) as (
  select oid from pg_class where relrowsecurity
  union select inhrelid from pg_inherits join holders on inhparent = oid),
relatives (oid) as (
  select oid from holders
  union select inhparent from pg_inherits join relatives on inhrelid = oid),
readers (oid, as_owner) as (
  select oid, true from relatives
  union select reader.oid, relkind = 'm' or as_owner and not exists (
    select from pg_options_to_table(reloptions)
    where case option_name when 'security_invoker' then option_value::bool end)
  from readers
    join pg_depend on refclassid = 'pg_class'::regclass and refobjid = readers.oid
    join pg_rewrite on classid = 'pg_rewrite'::regclass and objid = pg_rewrite.oid
    join pg_class as reader on reader.oid = ev_class
  where relkind in ('v', 'm') and reader.oid <> readers.oid),
bypasses (oid) as (
  select distinct oid from readers join pg_class using (oid)
  where as_owner and not relrowsecurity and not exists (
    select from pg_depend where deptype = 'e' and (classid = 'pg_class'::regclass and objid = oid
      or classid = 'pg_namespace'::regclass and objid = relnamespace)))"""
"""Follows WITH RECURSIVE. `bypasses` are these relations, without those of extensions."""
