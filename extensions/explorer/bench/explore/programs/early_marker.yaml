processes:
  worker: {command: 'java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC Invoices work "$@"', wait: true}
check: java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC Invoices check
