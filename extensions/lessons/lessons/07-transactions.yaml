topic: Databases
summary: Lose money in a transfer, then make it ACID and crash the primary.
needs: [postgres, psql]
introduction: >
  A transaction is atomic (all or nothing), consistent (constraints hold), isolated (others do not see it half done) and
  durable (a commit survives a crash). These four properties are called ACID.
steps:
  - say: Start a primary and two standbys. Create two accounts with 100 each, which must not be overdrawn.
    run: |
      tenfold up --nodes 3 --shards 1
      tenfold sql -q <<'END'
      create table accounts (owner text primary key, balance int check (balance >= 0));
      insert into accounts values ('ann', 100), ('bob', 100);
      END
      credit="update accounts set balance = balance + 150 where owner = 'bob'"
      debit="update accounts set balance = balance - 150 where owner = 'ann'"
      total="select 'total: ' || sum(balance) from accounts"
    quiet: true
  - say: Ann sends Bob 150, which is more than she has. First use two separate statements.
    run: tenfold sql -qAt -c "$credit" -c "$debit" -c "$total"
    expect: [violates check constraint, '^total: 350']
    then: The constraint refused the debit, but the credit was already committed. The bank has lost 150.
  - say: Reset the balances, and run the same statements in one transaction.
    run: |
      tenfold sql -q -c "update accounts set balance = 100"
      tenfold sql -qAt -c begin -c "$credit" -c "$debit" -c commit -c "$total"
    expect: [violates check constraint, '^total: 200']
    then: The failed debit rolled the credit back. That is atomicity, and the constraint is consistency.
  - say: Now transfer 30, and look at the accounts from a second connection while the transfer is half done.
    run: |
      eval "$(tenfold env)"
      python - <<'END'
      import os
      import psycopg

      url = os.environ["DATABASE_URL"]
      with psycopg.connect(url) as transfer, psycopg.connect(url, autocommit=True) as other:
          balances = "select owner, balance from accounts order by owner"
          transfer.execute("update accounts set balance = balance + 30 where owner = 'bob'")
          print("half done:", other.execute(balances).fetchall())
          transfer.execute("update accounts set balance = balance - 30 where owner = 'ann'")
          transfer.commit()
          print("committed:", other.execute(balances).fetchall())
      END
    expect: ['half done: .*100.*100', 'committed: .*70.*130']
    then: The other connection never saw a total of 230. That is isolation.
  - say: Kill the node of the primary server.
    run: |
      primary=$(tenfold sql status --json | python -c 'import json, sys; print(json.load(sys.stdin)["primary"])')
      tenfold kill $primary
    expect: ['killed (?P<primary>n\d)']
  - run: tenfold sql -At -c "select * from accounts order by owner"
    repeat: true
    expect: ['^ann\|70', '^bob\|130']
conclusion: >
  A standby took over from <<primary>>, and has the transfer. That is durability: the commit had waited until a standby
  had it on disk. With asynchronous replication, a failover can lose the last commits.
reading: [postgres, items]
