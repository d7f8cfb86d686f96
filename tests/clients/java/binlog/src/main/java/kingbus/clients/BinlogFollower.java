package kingbus.clients;

import com.github.shyiko.mysql.binlog.BinaryLogClient;
import com.github.shyiko.mysql.binlog.event.Event;
import com.github.shyiko.mysql.binlog.event.EventData;
import com.github.shyiko.mysql.binlog.event.EventHeaderV4;
import com.github.shyiko.mysql.binlog.event.TableMapEventData;
import com.github.shyiko.mysql.binlog.event.WriteRowsEventData;
import com.github.shyiko.mysql.binlog.event.XidEventData;
import com.github.shyiko.mysql.binlog.network.ServerException;
import java.io.FileReader;
import java.io.IOException;
import java.io.Serializable;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;

/**
 * Follows a binlog with mysql-binlog-connector-java, and prints the inserted rows of each commit (see followers.py). An
 * instance has one connection, and leaves its checkpoint in the settings for the next one.
 */
public final class BinlogFollower extends BinaryLogClient.AbstractLifecycleListener {
    private static final int FATAL_ERROR = 1236;
    private static final int RETRY_MILLISECONDS = 200;
    private static final String CHANGE = "{\"table\": \"%s\", \"data\": {\"id\": %s, \"label\": \"%s\", \"written\": %s}}";

    private final Map<Long, TableMapEventData> tables = new HashMap<>();
    private final List<String> uncommitted = new ArrayList<>();
    private final Properties settings;
    private final BinaryLogClient client;

    private BinlogFollower(Properties settings) {
        this.settings = settings;
        client = new BinaryLogClient("127.0.0.1", Integer.parseInt(settings.getProperty("port")),
            settings.getProperty("user"), settings.getProperty("password"));
        client.setServerId(Long.parseLong(settings.getProperty("server_id")));
        client.setKeepAlive(false);
        client.setConnectTimeout(60_000); // the default of 3 s is too short on a busy machine
        if (settings.containsKey("gtids")) {
            client.setGtidSet(settings.getProperty("gtids"));
        } else {
            client.setBinlogFilename(settings.getProperty("file"));
            client.setBinlogPosition(Long.parseLong(settings.getProperty("position")));
        }
        client.registerEventListener(this::take);
        client.registerLifecycleListener(this);
    }

    private void take(Event event) {
        EventData data = event.getData();
        if (data instanceof TableMapEventData table) {
            tables.put(table.getTableId(), table);
        } else if (data instanceof WriteRowsEventData rows) {
            TableMapEventData table = tables.get(rows.getTableId());
            if (table.getDatabase().equals("shop")) {
                for (Serializable[] row : rows.getRows()) {
                    uncommitted.add(CHANGE.formatted(table.getTable(), row[0], row[1], row[2]));
                }
            }
        } else if (data instanceof XidEventData) {
            commit(event.getHeader());
        }
    }

    private void commit(EventHeaderV4 header) {
        uncommitted.forEach(System.out::println);
        uncommitted.clear();
        if (settings.containsKey("gtids")) {
            settings.setProperty("gtids", client.getGtidSet());
        } else {
            settings.setProperty("file", client.getBinlogFilename());
            settings.setProperty("position", Long.toString(header.getNextPosition()));
        }
    }

    @Override
    public void onCommunicationFailure(BinaryLogClient from, Exception failure) {
        if (failure instanceof ServerException refusal && refusal.getErrorCode() == FATAL_ERROR) {
            exit(failure);
        }
        System.err.println("resuming after " + failure);
    }

    @Override
    public void onEventDeserializationFailure(BinaryLogClient from, Exception failure) {
        exit(failure);
    }

    private static void exit(Exception failure) {
        failure.printStackTrace();
        System.exit(1);
    }

    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.load(new FileReader(arguments[0], StandardCharsets.UTF_8));
        while (true) {
            BinlogFollower follower = new BinlogFollower(settings);
            try {
                follower.client.connect();
            } catch (IOException failure) {
                follower.onCommunicationFailure(follower.client, failure);
            }
            Thread.sleep(RETRY_MILLISECONDS);
        }
    }
}
