interface Work {
    void run(Connection connection) throws SQLException;
}

static void runOnce(String key, Work work) throws SQLException {
    try (var connection = connect(); var request = connection.prepareStatement("SELECT is_new_request(?)")) {
        connection.setAutoCommit(false);
        request.setString(1, key);
        var isNew = request.executeQuery();
        if (isNew.next() && isNew.getBoolean(1)) work.run(connection);
        connection.commit();
        for (var warning = connection.getWarnings(); warning != null; warning = warning.getNextWarning()) {
            if (warning instanceof org.postgresql.util.PSQLWarning notice
                    && "SyncRepWaitForLSN".equals(notice.getServerErrorMessage().getRoutine())) {
                throw new SQLException("no standby has confirmed the commit", "08007");
            }
        }
    }
}
