package kingbus.clients;

import com.alibaba.fastjson2.JSON;
import com.alibaba.otter.canal.filter.aviater.AviaterRegexFilter;
import com.alibaba.otter.canal.parse.inbound.mysql.MysqlEventParser;
import com.alibaba.otter.canal.parse.index.MemoryLogPositionManager;
import com.alibaba.otter.canal.parse.support.AuthenticationInfo;
import com.alibaba.otter.canal.protocol.CanalEntry.Column;
import com.alibaba.otter.canal.protocol.CanalEntry.Entry;
import com.alibaba.otter.canal.protocol.CanalEntry.EntryType;
import com.alibaba.otter.canal.protocol.CanalEntry.EventType;
import com.alibaba.otter.canal.protocol.CanalEntry.RowChange;
import com.alibaba.otter.canal.protocol.CanalEntry.RowData;
import com.alibaba.otter.canal.protocol.position.EntryPosition;
import com.alibaba.otter.canal.sink.AbstractCanalEventSink;
import com.google.protobuf.InvalidProtocolBufferException;
import java.io.FileReader;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;

/**
 * Runs canal's parser with the instance.properties file given as the argument, and prints each row change (see
 * cdc_tools.py). canal's server is not in Maven Central, so this class wires the parser up in its place.
 */
public final class CanalChanges extends AbstractCanalEventSink<List<Entry>> {
    @Override
    public boolean sink(List<Entry> entries, InetSocketAddress source, String destination) {
        entries.stream().filter(entry -> entry.getEntryType() == EntryType.ROWDATA).forEach(CanalChanges::print);
        return true;
    }

    private static void print(Entry entry) {
        RowChange change;
        try {
            change = RowChange.parseFrom(entry.getStoreValue());
        } catch (InvalidProtocolBufferException failure) {
            throw new IllegalStateException(failure);
        }
        boolean deleted = change.getEventType() == EventType.DELETE;
        for (RowData row : change.getRowDatasList()) {
            Map<String, String> values = (deleted ? row.getBeforeColumnsList() : row.getAfterColumnsList()).stream()
                .filter(column -> !column.getIsNull())
                .collect(Collectors.toMap(Column::getName, Column::getValue));
            System.out.println(JSON.toJSONString(
                Map.of("table", entry.getHeader().getTableName(), "type", deleted ? "delete" : "write", "data", values)));
        }
    }

    private static String take(Properties settings, String name) {
        return (String) settings.remove("canal.instance." + name);
    }

    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.load(new FileReader(arguments[0], StandardCharsets.UTF_8));
        String[] address = take(settings, "master.address").split(":");
        MysqlEventParser parser = new MysqlEventParser();
        parser.setDestination("shop");
        parser.setMasterInfo(new AuthenticationInfo(new InetSocketAddress(address[0], Integer.parseInt(address[1])),
            take(settings, "dbUsername"), take(settings, "dbPassword")));
        parser.setSlaveId(Long.parseLong(take(settings, "mysql.slaveId")));
        parser.setIsGTIDMode(Boolean.parseBoolean(take(settings, "gtidon")));
        String timestamp = take(settings, "master.timestamp");
        if (timestamp != null) {
            parser.setMasterPosition(new EntryPosition(Long.valueOf(timestamp)));
        }
        parser.setTableMetaTSDBFactory(new CanalSchemaHistory());
        parser.setTsdbJdbcUrl(""); // unused, but must not be null
        parser.setTsdbJdbcUserName("");
        parser.setTsdbJdbcPassword("");
        parser.setEnableTsdb(Boolean.parseBoolean(take(settings, "tsdb.enable")));
        parser.setEventFilter(new AviaterRegexFilter(take(settings, "filter.regex")));
        if (!settings.isEmpty()) {
            throw new IllegalArgumentException("CanalChanges does not apply these settings: " + settings.keySet());
        }
        parser.setParallel(false);
        MemoryLogPositionManager positions = new MemoryLogPositionManager();
        positions.start();
        parser.setLogPositionManager(positions);
        parser.setEventSink(new CanalChanges());
        parser.start();
        Thread.currentThread().join();
    }
}
