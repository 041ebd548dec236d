test:
  adapter: postgresql
