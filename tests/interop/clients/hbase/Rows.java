import java.io.IOException;
import org.apache.hadoop.hbase.HBaseConfiguration;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.Connection;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;

/** Rows COUNT NEW_TABLE [OLD_TABLE...]: creates a table with COUNT rows, and prints the rows of all the tables. */
public class Rows {
    static final byte[] FAMILY = Bytes.toBytes("f");
    static final byte[] COLUMN = Bytes.toBytes("c");

    public static void main(String[] args) throws IOException {
        try (var connection = ConnectionFactory.createConnection(HBaseConfiguration.create())) {
            create(connection, TableName.valueOf(args[1]), Integer.parseInt(args[0]));
            for (int index = 1; index < args.length; index++) {
                print(connection, TableName.valueOf(args[index]));
            }
        }
    }

    static byte[] key(int number) {
        return Bytes.toBytes("%04d".formatted(number));
    }

    static void create(Connection connection, TableName name, int count) throws IOException {
        var family = ColumnFamilyDescriptorBuilder.of(FAMILY);
        var descriptor = TableDescriptorBuilder.newBuilder(name).setColumnFamily(family).build();
        byte[][] splits = {key(count / 2)};
        try (var admin = connection.getAdmin()) {
            admin.createTable(descriptor, splits);
        }
        try (var table = connection.getTable(name)) {
            for (int number = 0; number < count; number++) {
                byte[] value = Bytes.toBytes(name + "-" + number);
                table.put(new Put(key(number)).addColumn(FAMILY, COLUMN, value));
            }
        }
    }

    static void print(Connection connection, TableName name) throws IOException {
        try (var table = connection.getTable(name); var rows = table.getScanner(FAMILY)) {
            for (var row : rows) {
                System.out.println("record " + Bytes.toString(row.getRow()) + " " + Bytes.toString(row.value()));
            }
        }
    }
}
