def run_once(key, work):
    with engine.connect() as connection, confirmed(connection.connection.driver_connection):
        if connection.exec_driver_sql("SELECT is_new_request(%s)", (key,)).scalar():
            work(connection)
        connection.commit()
