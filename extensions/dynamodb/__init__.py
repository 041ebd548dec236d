"""The DynamoDB protocol, on items."""
