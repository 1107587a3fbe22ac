from django.db import close_old_connections, connection, transaction


def run_once(key, work):
    close_old_connections()
    with connection.cursor() as cursor, confirmed(connection.connection):
        with transaction.atomic(durable=True):
            cursor.execute("SELECT is_new_request(%s)", [key])
            if cursor.fetchone()[0]:
                work(cursor)
