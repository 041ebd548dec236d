"""`tenfold bench failover`: how long clients wait under each kind of fault, in Tenfold and in etcd.

The method is that of CockroachDB's failover benchmarks (roachtest/tests/failover.go): a fault is kept up under a steady
load, and the result is the longest wait of any request.
"""
