topic: Databases
summary: Run a query with and without an index, and write one that cannot use it.
needs: [postgres, psql]
introduction: >
  Without an index, a database reads every row to answer a query. An index is a second structure, usually a sorted
  B-tree, that leads to the matching rows. This lesson counts the pages of 8 KiB that Postgres reads.
steps:
  - say: Create a table of users, and a shell function that shows how a query was run.
    run: |
      tenfold up --nodes 1 --shards 1
      tenfold sql -q <<'END'
      create table users as select n as id, 'user' || n || '@example.test' as email,
          jsonb_build_object('team', n % 5000) as profile from generate_series(1, 50000) n;
      analyze users;
      END
      explain() { tenfold sql -At -c "explain (analyze, buffers, costs off, timing off) $1" | sed '/^Planning/,$d'; }
    quiet: true
  - say: Find one of the 50,000 users by email address.
    run: explain "select id from users where email = 'user777@example.test'"
    expect: [Seq Scan, 'Buffers: shared \w+=(?P<scan>\d+)']
    then: A sequential scan read the whole table to find one row.
  - say: Create a B-tree index, and repeat the query. It runs twice, so that the second run finds its pages in memory.
    run: |
      tenfold sql -q -c "create index on users (email)" -c "select from users where email = 'user777@example.test'" > /dev/null
      explain "select id from users where email = 'user777@example.test'"
    expect: [Index Scan, 'Buffers: shared \w+=(?P<indexed>\d+)']
    require: [indexed < 10, scan > 100]
    then: The query read <<indexed>> pages instead of <<scan>>. It walked from the tree's root to a leaf, and then to the row.
  - say: Now search by the end of the address.
    run: explain "select id from users where email like '%r777@example.test'"
    expect: [Seq Scan]
    then: >
      The index is useless here. It is sorted from the first character, like a phone book. For the same reason, an index
      on (a, b) is of little help to a query on b alone.
  - say: Other questions need other kinds of index. A GIN index lists the rows for each element of a JSON value.
    run: |
      tenfold sql -q -c "create index on users using gin (profile jsonb_path_ops)"
      explain "select id from users where profile @> '{\"team\": 7}'"
      tenfold sql -At -c "select pg_size_pretty(pg_table_size('users')), pg_size_pretty(pg_indexes_size('users'))"
    expect: [Bitmap Index Scan on users_profile_idx, '^(?P<table>\d+ \w+)\|(?P<indexes>\d+ \w+)']
conclusion: >
  Indexes are not free. These two take <<indexes>> beside a table of <<table>>, and every insert must update them.
  Postgres also has hash indexes for equality, and GiST indexes for locations.
reading: [postgres]
