async def run_once(pool, key, work):
    routines = []

    def note(_, notice):
        routines.append(notice.server_source_function)

    async with pool.acquire() as connection:
        connection.add_log_listener(note)
        try:
            async with connection.transaction():
                if await connection.fetchval("SELECT is_new_request($1)", key):
                    await work(connection)
        finally:
            connection.remove_log_listener(note)
    if "SyncRepWaitForLSN" in routines:
        raise ConnectionError("no standby has confirmed the commit")
