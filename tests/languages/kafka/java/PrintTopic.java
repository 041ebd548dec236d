/** Prints the offset, key and value of each record of the topic that its argument names. */
final class PrintTopic {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            for (var record : Clients.readCommitted(arguments[0])) {
                System.out.println(record.offset() + " " + record.key() + " " + record.value());
            }
        });
    }
}
