"""Random Redis commands, and a raw client that keeps every detail of the replies."""

import asyncio
from random import Random

from tenfold.client.cache import pack

FUTURE_S = 4_000_000_000
"""Expiry times are absolute and far away, so that no reply depends on a clock."""


def _words(text, *more):
    return [*text.split(), *more]


WORDS = {
    "member": _words("a b c d e ab 1 2 10 -3 1.5", "", "\0resp\0x", "a" * 70),
    "integer": _words(
        "0 0 1 1 1 2 2 3 5 -1 -1 -2 -5 100 -100 x 1.5 01 +1 9223372036854775807 -9223372036854775807", ""
    ),
    "small": _words("0 1 1 2 3 7 9 20 -1 x"),
    # Scores are exact in binary, because Redis 7.0 prints 17 digits where later versions print the shortest form.
    "score": _words("0 1 1 2 3 -1 2.5 -0.25 1e3 inf -inf +inf x nan 0x10", "", " 1"),
    "float": _words("0.1 0.2 1 -1 0.00002 3.0e3 10.5 1e-20 1e20 inf x 1_0", "", " 1"),
    "bound": _words("-inf +inf -inf +inf 0 1 2 3 (1 (2 (3 2.5 ( x"),
    "lex": _words("- + - + [a (a [b (c [d [ x"),
    "id": _words(
        "1 1-1 2-0 2-1 3 5-5 0 0-0 0-1 7-18446744073709551615 9223372036854775808-0 x 1-x 18446744073709551616"
    ),
    "newid": _words("1-* 2-* 3-* 5-* 9-* 0-* 1-1 2-5 4 0-0 x 8-18446744073709551615 7-* 9223372036854775808-1"),
    "range": _words("- + - + - + 1 2-1 (1 (2-0 5 (0-0 (- x 18446744073709551615-0"),
    "glob": _words(r"* a* ? [a-c] [c-a] [^a] *b a\* [ab [] \ *1* s? ?[12]", ""),
    "end": _words("LEFT RIGHT left x"),
    "timeout": _words("0.001 0.001 0.001 -1 x"),
    "at": _words(f"{FUTURE_S} {FUTURE_S + 5} {FUTURE_S - 5} 1 0 -1 x 9223372036854775807"),
    "atms": _words(f"{FUTURE_S}000 {FUTURE_S + 5}400 9223372036854775807 0 -1 x"),
    "badttl": _words("0 -1 x 9223372036854775807"),
    "bit": _words("0 1 1 2"),
    "type": _words("u1 u4 u8 u8 i1 i5 i8 i16 u63 i64 u64 i0 x"),
    "offset": _words("0 0 1 7 13 #0 #1 #2 -1 x"),
    "overflow": _words("WRAP SAT FAIL sat x"),
    "group": _words("g g g g h"),
    "consumer": _words("c c d e"),
}

# Every scan has COUNT 1000. With a smaller count, Redis returns a page that depends on its random hash seed.
TEMPLATES = """
GET $s; SET $s $member; SET $s $integer; SET $s $member NX|XX|GET|KEEPTTL|x? NX|XX|GET?; SET $s $member EXAT $at GET?
SET $s $member PXAT $atms KEEPTTL|NX?; SET $s $member EX|PX $badttl; SETEX $s $badttl v; PSETEX $s $badttl v
SETNX $s $member; GETSET $s $member; GETDEL $s; GETEX $s PERSIST|x?; GETEX $s EXAT $at; GETEX $s PXAT $atms PERSIST?
MGET $s $k $s; MSET $s $member $s $member $s?; MSETNX $s $member $s $member; APPEND $s $member; STRLEN $s
GETRANGE $s $integer $integer; SETRANGE $s $small $member; INCR $s; DECR $s; INCRBY $s $integer; DECRBY $s $integer
INCRBYFLOAT $s $float; SETBIT $s $small $bit; GETBIT $s $small; BITCOUNT $s; BITCOUNT $s $small $small BIT|BYTE|x?
BITCOUNT $s -2 -1 BIT?; BITPOS $s $bit $small? $small? BIT|BYTE?; BITOP AND|OR|XOR|NOT|x $s $s $s?
DEL $k $k?; UNLINK $k; EXISTS $k $k $k; TOUCH $k $k; TYPE $k; RENAME $k $k; RENAMENX $k $k; COPY $k $k REPLACE|x?
EXPIREAT $k $at NX|XX|GT|LT|x? XX|GT?; PEXPIREAT $k $atms GT|LT?; EXPIRE $k $badttl; PEXPIRE $k $badttl; PERSIST $k
PEXPIRETIME $k
HSET $h $member $member; HSET $h $member $integer $member $member?; HMSET $h $member $member $member?; HGET $h $member
HSETNX $h $member $member; HMGET $h $member $member; HGETALL $h; HDEL $h $member $member?; HEXISTS $h $member; HLEN $h
HSTRLEN $h $member; HINCRBY $h $member $integer; HINCRBYFLOAT $h $member $float; HKEYS $h; HVALS $h
HRANDFIELD $h 100|0|x WITHVALUES|x?; HSCAN $h 0|x MATCH $glob COUNT 1000; HSCAN $h 0 COUNT 1000|0|x
LPUSH $l $member $member?; RPUSH $l $member $member $member; RPUSH $l $small $small; LPUSHX $l $member
RPUSHX $l $member; LPOP $l $small?; RPOP $l $small? $small?; LLEN $l; LRANGE $l $integer $integer; LINDEX $l $integer
LSET $l $integer $member; LREM $l $integer $member; LTRIM $l 0|1|x -1|-2|5; LTRIM $l $integer $integer
LINSERT $l BEFORE|AFTER|x $member $member; LPOS $l $member; LPOS $l $member RANK $small COUNT $small
LPOS $l $member MAXLEN $small RANK? -2?; LMOVE $l $l $end $end; RPOPLPUSH $l $l; LMPOP 1|2|0|3 $l $l $end COUNT? $small?
BLPOP $l $l? $timeout; BRPOP $l $timeout; BLMOVE $l $l $end $end $timeout; BRPOPLPUSH $l $l $timeout
BLMPOP $timeout 2 $l $l $end COUNT? 2?
SADD $t $member $member?; SADD $t $small $small $small; SREM $t $member $member?; SMEMBERS $t; SISMEMBER $t $member
SMISMEMBER $t $member $member; SCARD $t; SPOP $t 100|0|-1|x; SRANDMEMBER $t 100|0|x; SMOVE $t $t $member
SINTER $t $t?; SUNION $t $t?; SDIFF $t $t?; SINTERSTORE $t $t $t; SUNIONSTORE $t $t $t; SDIFFSTORE $t $t $t
SINTERCARD 1|2|0|9 $t $t LIMIT? $small?; SSCAN $t 0 MATCH $glob COUNT 1000
ZADD $z $score $member; ZADD $z 1 $member 2 $member 3 $member; ZADD $z NX|XX|GT|LT|CH|INCR XX|GT|CH|INCR? $score $member
ZINCRBY $z $score $member; ZREM $z $member $member?; ZSCORE $z $member; ZMSCORE $z $member $member; ZCARD $z
ZRANK $z $member; ZREVRANK $z $member; ZCOUNT $z $bound $bound; ZRANGE $z $integer $integer REV? WITHSCORES?
ZRANGE $z $bound $bound BYSCORE REV? LIMIT $small $small WITHSCORES?; ZRANGE $z 0 -1 LIMIT|BYLEX|x $small? $small?
ZREVRANGE $z $integer $integer WITHSCORES|REV?; ZRANGEBYSCORE $z $bound $bound WITHSCORES|BYLEX?
ZREVRANGEBYSCORE $z $bound $bound LIMIT $small $small; ZRANGESTORE $z $z $small $small REV|WITHSCORES?
ZRANGESTORE $z $z $bound $bound BYSCORE; ZREMRANGEBYRANK $z $integer $integer; ZREMRANGEBYSCORE $z $bound $bound
ZPOPMIN $z $small?; ZPOPMAX $z $small? $small?; ZMPOP 1|2|0 $z $z MIN|MAX|x COUNT? $small?; BZPOPMIN $z $z? $timeout
BZPOPMAX $z $timeout; BZMPOP $timeout 2 $z $z MIN|MAX; ZRANDMEMBER $z 100|0|x WITHSCORES|x?
ZSCAN $z 0 MATCH $glob COUNT 1000
ZUNION 1|2|0|3 $z $k WITHSCORES?; ZINTER 2 $z $z AGGREGATE SUM|MIN|MAX|x WITHSCORES; ZDIFF 2 $z $t WITHSCORES|WEIGHTS?
ZUNION 2 $z $z WEIGHTS 1|2|x 0.5|3 WITHSCORES; ZUNIONSTORE $z 2 $z $t WITHSCORES?; ZINTERSTORE $z 2|1|0 $z $z
ZDIFFSTORE $z 2 $z $z; ZINTERCARD 2 $z $z LIMIT? $small?
ZADD lex 0 $member 0 $member; ZRANGEBYLEX lex $lex $lex LIMIT? 1? $small?; ZREVRANGEBYLEX lex $lex $lex WITHSCORES?
ZLEXCOUNT lex $lex $lex; ZREMRANGEBYLEX lex $lex $lex; ZRANGE lex $lex $lex BYLEX REV?
XADD $x $newid f $member; XADD $x NOMKSTREAM? $newid f $member g?; XADD $x MAXLEN =? $small $newid f v
XADD $x MINID $id LIMIT? 1? $newid f v; XLEN $x; XDEL $x $id $id?; XTRIM $x MAXLEN|x =? $small; XTRIM $x MINID $id
XRANGE $x $range $range COUNT? $small?; XREVRANGE $x $range $range COUNT? $small?; XREAD STREAMS $x $id
XREAD COUNT $small STREAMS $x $x $id $id?; XREAD BLOCK 1|-1|x STREAMS $x 0|$|2
XGROUP CREATE $x $group 0|0|$|2|x MKSTREAM?; XGROUP CREATE $x $group 0 MKSTREAM; XGROUP SETID $x $group 0|$|2-1|x
XGROUP CREATE|SETID $x $group $id ENTRIESREAD $small?; XGROUP DESTROY $x h; XGROUP CREATECONSUMER $x $group $consumer
XGROUP DELCONSUMER $x $group $consumer; XREADGROUP GROUP $group $consumer COUNT $small NOACK? STREAMS $x >|>|0|$|2
XREADGROUP GROUP $group $consumer STREAMS $x $x >|0 >|1|x; XREADGROUP GROUP $group $consumer BLOCK 1 STREAMS $x >
XREADGROUP COUNT 1 NOACK STREAMS $x >; XREAD NOACK? STREAMS $x >; XACK $x $group $id $id?; XPENDING $x $group
XPENDING $x $group $range $range $small $consumer?; XPENDING $x $group IDLE 0|99999999|x - + 9?
XCLAIM $x $group $consumer 0|0|99999999|x $id $id? FORCE? JUSTID?; XCLAIM $x $group $consumer 0 $id LASTID|x $id
XCLAIM $x $group $consumer 0 $id RETRYCOUNT $small FORCE; XAUTOCLAIM $x $group $consumer 0|99999999 $range JUSTID?
XAUTOCLAIM $x $group $consumer 0|x - COUNT $small; XINFO CONSUMERS $x $group
BITFIELD $s GET $type $offset; BITFIELD $s SET $type $offset $integer; BITFIELD_RO $s GET|SET $type $offset 1?
BITFIELD $s INCRBY u8 0 1 OVERFLOW $overflow SET|INCRBY $type $offset $integer GET $type $offset
SUBSTR $s $integer $integer; LCS $s $s LEN|IDX|x? IDX?; LCS $s $s IDX MINMATCHLEN $small WITHMATCHLEN?
SORT $l ALPHA? DESC? LIMIT? 1? $small?; SORT $t ALPHA GET # GET nothing?; SORT lex BY nosort DESC?
SORT $l ALPHA STORE $l
SORT_RO $k ALPHA STORE? $l?; PING $member?; ECHO $member; PUBLISH channel $member; NOSUCH $small?; GET; HSET $h
"""

WHOLE_DATABASE = """
DBSIZE; KEYS $glob; SCAN 0 COUNT 1000 MATCH $glob; SCAN 0 COUNT 1000 TYPE list|string|zset|x; SCAN x; SCAN 0 COUNT 0
SORT $l BY s* GET # GET s* GET h*->a DESC?; SORT_RO $t ALPHA GET h*->b GET s*
XINFO GROUPS $x; XINFO STREAM $x; XINFO STREAM $x FULL COUNT? $small?; XSETID $x $id ENTRIESADDED? $small?
XSETID $x $id MAXDELETEDID $id
"""

SCRIPTS = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "local reply = redis.pcall(unpack(ARGV)) return {type(reply), type(reply) == 'table' and #reply}",
    "local ok, reply = pcall(redis.call, unpack(ARGV)) return {tostring(ok), type(reply), ok or reply}",
    "redis.setresp(3) return redis.call(unpack(ARGV))",
    "redis.call('SET', KEYS[1], 'before') local reply = redis.call(unpack(ARGV)) "
    "redis.call('DEL', KEYS[1]) return reply",
]

UNORDERED = {"SMEMBERS", "SINTER", "SUNION", "SDIFF", "SPOP", "SRANDMEMBER", "HKEYS", "HVALS", "KEYS"}
UNORDERED |= {"HGETALL", "HRANDFIELD", "ZRANDMEMBER", "HSCAN", "SSCAN", "ZSCAN", "SCAN"}
KEY_TYPES = "shltzx"
KEYS = [f"{letter}{number}" for letter in KEY_TYPES for number in (1, 2)]


def _templates(text):
    return [template.split() for line in text.strip().splitlines() for template in line.split("; ")]


class Generator:
    """Fills in templates: `$name` is a word of that kind, `a|b` a choice, and a trailing `?` makes it optional."""

    def __init__(self, seed, *, whole_database, prefix=""):
        """`prefix` selects the commands whose names start with it."""
        self.random = Random(seed)
        templates = _templates(TEMPLATES) + (_templates(WHOLE_DATABASE) if whole_database else [])
        self.templates = [template for template in templates if template[0].startswith(prefix)]

    def key(self, letter="k"):
        """Return a key that usually holds the type which `letter` stands for."""
        if letter == "k" or self.random.random() < 0.08:
            return self.random.choice(KEYS)
        return f"{letter}{self.random.choice((1, 2))}"

    def command(self):
        args = []
        for word in self.random.choice(self.templates):
            if word.endswith("?") and self.random.random() < 0.5:
                continue
            word = self.random.choice(word.removesuffix("?").split("|"))
            if word.startswith("$") and word != "$":
                word = self.random.choice(WORDS[word[1:]]) if word[1:] in WORDS else self.key(word[1:])
            args.append(word)
        return args

    def script(self):
        """Return an EVAL that declares all keys and calls a random command."""
        args = self.command()
        while args[0].startswith(("NOSUCH", "XREAD", "BL", "BR", "BZ")):
            args = self.command()
        keys = [*self.random.sample(KEYS, len(KEYS)), "lex"]
        return ["EVAL", self.random.choice(SCRIPTS), str(len(keys)), *keys, *args]

    def command_or_script(self):
        return self.script() if self.random.random() < 0.15 else self.command()


class RawClient:
    """Returns each reply as (type mark, content), so that a null array differs from a null string."""

    @classmethod
    async def connect(cls, port, *greeting):
        client = cls()
        client.reader, client.writer = await asyncio.open_connection("127.0.0.1", port)
        for mark, content in await client.send(*greeting):
            assert mark != "-", content
        return client

    async def send(self, *commands):
        self.writer.write(b"".join(pack([word.encode() for word in args]) for args in commands))
        return [await self.read() for _ in commands]

    async def read(self):
        line = await self.reader.readuntil(b"\r\n")
        mark = chr(line[0])
        text = line[1:-2]
        if mark in "$=" and text != b"-1":
            return mark, (await self.reader.readexactly(int(text) + 2))[:-2]
        if mark in "*~%>" and text != b"-1":
            return mark, [await self.read() for _ in range(int(text) * (2 if mark == "%" else 1))]
        return mark, text

    def close(self):
        self.writer.close()


def _sort(reply, *, pairs):
    mark, content = reply
    if not isinstance(content, list):
        return reply
    if pairs and all(element[0] != "*" for element in content):
        content = list(zip(content[::2], content[1::2], strict=True))
    return mark, sorted(content, key=repr)


def _without_times(args, reply):
    """Blank the times in a reply of XPENDING or XINFO, and the sizes of Redis's radix tree."""
    mark, content = reply
    if not isinstance(content, list):
        return (mark, b"time") if mark == ":" and int(content) > 10**12 else reply
    content = [_without_times(args, element) for element in content]
    if args[0] == "XPENDING" and [element[0] for element in content] == ["$", "$", ":", ":"]:
        content[2] = "idle"
    for index, element in enumerate(content):
        is_age = element == ("$", b"idle") or (element == ("$", b"inactive") and content[index + 1] != (":", b"-1"))
        if is_age or element in [("$", b"radix-tree-keys"), ("$", b"radix-tree-nodes")]:
            content[index + 1] = "varies"
    return mark, content


def as_in_redis_7_0(reply):
    """Remove the fields that Redis 7.2 has added to XINFO. tests/compatibility/redis compares those with 7.4."""
    mark, content = reply
    if not isinstance(content, list):
        return reply
    added = [index for index, name in enumerate(content) if name in [("$", b"inactive"), ("$", b"active-time")]]
    kept = [element for index, element in enumerate(content) if index not in added and index - 1 not in added]
    return mark, [as_in_redis_7_0(element) for element in kept]


def comparable(args, reply):
    """Remove from a reply the order that Redis does not define."""
    if args[0] == "EVAL":
        return comparable(args[3 + int(args[2]) :], reply) if args[1].endswith(("ARGV))", "reply")) else reply
    if args[0] in ("XPENDING", "XINFO"):
        return _without_times(args, reply)
    if args[0] not in UNORDERED or not isinstance(reply[1], list):
        return reply
    if args[0].endswith("SCAN"):
        return reply[1][0], _sort(reply[1][1], pairs=args[0] in ("HSCAN", "ZSCAN") and "NOVALUES" not in args)
    return _sort(reply, pairs=args[0] == "HGETALL" or args[-1].startswith("WITH"))
