"""The rows of sweep.py: commands that leave their keys as large as they were, so that they can be repeated.

`N` is the size, `H` half of it and `B` ten times as much. `#` is a random number below N, the same within a row, and `@key` is a dump.

    h  f0.. -> value      s, t  m0.., half in common      z, y  the same with scores 0..      w  all scores 0
    l  0..                x  entries 1.. with the group g, and c has ten pending              g  places m0..
    b, c  B bytes         o  B zeros      p, q  HyperLogLogs of N elements      k0..  strings      e0..  strings with a TTL
    u  m0.. with times as scores, added in their order
"""


def rows(text: str) -> list[str]:
    return [row.strip() for line in text.strip().splitlines() for row in line.split(" | ")]


LIBRARY = "#!lua name=sweep\nredis.register_function{function_name='get', callback=function(keys) return redis.call('get', keys[1]) end, flags={'no-writes'}}"
SCRIPT = "return redis.call('get', KEYS[1])"

# These have no size.
UNSIZED = {
    "strings": rows("""
        GET k# | SET k# value | SET e# value EX 9999 | SET k# value GET | GETSET k# value | SETNX k# value | SETEX e# 9999 value
        PSETEX e# 9999000 value | MSET k# value k1 value k2 value | MSETNX k# value k1 value | MSETEX 2 e# value e1 value EX 9999
        MGET k# k1 k2 k3 k4 k5 k6 k7 k8 k9 | SET d value; GETDEL d | SET d value; DELIFEQ d value | SET d value; DELEX d IFEQ value
        GETEX e# EX 9999 | STRLEN k# | SET d value; APPEND d more | INCR d | DECR d | INCRBY d 5 | DECRBY d 5 | INCRBYFLOAT d 0.1
        INCREX d | LCS k1 k#"""),
    "keys": rows("""
        SET d value; DEL d | SET d value; UNLINK d | EXISTS k# | TOUCH k# | TYPE k# | RENAME k# d; RENAMENX d k# | COPY k# d REPLACE
        SET d value; MOVE d 1; SELECT 1; DEL d; SELECT 0 | OBJECT ENCODING h | OBJECT IDLETIME k# | OBJECT REFCOUNT k#
        EXPIRE e# 9999 | PEXPIRE e# 9999000 | EXPIREAT e# 9999999999 | PEXPIREAT e# 9999999999000 | TTL e# | PTTL e# | EXPIRETIME e#
        PEXPIRETIME e# | EXPIRE k# 9999; PERSIST k# | DUMP k# | RESTORE d 0 @k1 REPLACE | DBSIZE | RANDOMKEY | SCAN 0 COUNT 100 | KEYS k1*"""),
    "scripts": rows("""
        EVAL @script 1 k# | EVAL_RO @script 1 k# | EVALSHA @digest 1 k# | EVALSHA_RO @digest 1 k# | FCALL get 1 k# | FCALL_RO get 1 k#"""),
}

SIZED = {
    "bitmaps": rows("""
        GET b | GETRANGE b # # | SUBSTR b 0 9 | SETRANGE c # abc | DIGEST b | SETBIT c # 1; SETBIT c # 0 | GETBIT b # | BITCOUNT b | BITPOS o 1
        BITOP AND d b c | BITOP NOT d b | BITFIELD c INCRBY u8 # 1 | BITFIELD_RO b GET u8 #"""),
    "HyperLogLog": rows("PFADD p m# | PFCOUNT p | PFCOUNT p q | PFMERGE d p q"),
    "hashes": rows("""
        HSET h f# value | HMSET h f# value f1 value | HDEL h f#; HSETNX h f# value | HINCRBY h n 1 | HINCRBYFLOAT h r 0.1 | HGET h f#
        HMGET h f# f1 f2 | HEXISTS h f# | HSTRLEN h f# | HLEN h | HGETALL h | HKEYS h | HVALS h | HRANDFIELD h | HRANDFIELD h 10 | HSCAN h 0
        COPY h d REPLACE | DUMP h | RESTORE d 0 @h REPLACE | HEXPIRE h 9999 FIELDS 1 f#; HPERSIST h FIELDS 1 f# | HPEXPIRE h 9999000 FIELDS 1 f#
        HEXPIREAT h 9999999999 FIELDS 1 f# | HPEXPIREAT h 9999999999000 FIELDS 1 f# | HTTL h FIELDS 1 f# | HPTTL h FIELDS 1 f#
        HEXPIRETIME h FIELDS 1 f# | HPEXPIRETIME h FIELDS 1 f# | HGETEX h EX 9999 FIELDS 1 f# | HGETDEL h FIELDS 1 f#; HSETEX h EX 9999 FIELDS 1 f# value"""),
    "sets": rows("""
        SREM s m#; SADD s m# | SADD d a b c; SPOP d | SMOVE s d m#; SMOVE d s m# | SCARD s | SISMEMBER s m# | SMISMEMBER s m# m1 none | SMEMBERS s
        SRANDMEMBER s | SRANDMEMBER s 10 | SSCAN s 0 | SUNION s t | SINTER s t | SDIFF s t | SINTERCARD 2 s t | SUNIONSTORE d s t
        SINTERSTORE d s t | SDIFFSTORE d s t | SORT_RO s ALPHA LIMIT 0 10"""),
    "sorted sets": rows("""
        ZREM z m#; ZADD z # m# | ZINCRBY z H m#; ZADD z # m# | ZADD z N new; ZPOPMAX z | ZADD z N new; ZMPOP 1 z MAX | ZADD z -1 new; BZPOPMIN z 1
        ZADD z N new; BZPOPMAX z 1 | ZADD z N new; BZMPOP 1 1 z MAX | ZCARD z | ZSCORE z m# | ZMSCORE z m# m1 m2 | ZRANK z m# | ZREVRANK z m#
        ZRANDMEMBER z 10 | ZSCAN z 0 | ZRANGE z 0 -1 WITHSCORES | ZREVRANGE z 0 9 | ZRANGEBYSCORE z # +inf LIMIT 0 10
        ZREVRANGEBYSCORE z # -inf LIMIT 0 10 | ZRANGEBYLEX w [m# + LIMIT 0 10 | ZREVRANGEBYLEX w [m# - LIMIT 0 10 | ZRANGESTORE d z 0 -1
        ZCOUNT z # N | ZLEXCOUNT w [m# + | ZREMRANGEBYRANK z # #; ZADD z # m# | ZREMRANGEBYLEX w [m# [m#; ZADD w 0 m# | ZUNION 2 z y | ZINTER 2 z y
        ZDIFF 2 z y | ZINTERCARD 2 z y | ZUNIONSTORE d 2 z y | ZINTERSTORE d 2 z y | ZDIFFSTORE d 2 z y | COPY z d REPLACE"""),
    "lists": rows("""
        LPUSH l 1; LPOP l | RPUSHX l 1; RPOP l | LPUSHX l 1; LMPOP 1 l LEFT | LMOVE l l LEFT RIGHT | RPOPLPUSH l l | BRPOPLPUSH l l 1
        LPUSH l 1; BLMPOP 1 1 l LEFT | RPUSH l 1; BRPOP l 1 | LINSERT l BEFORE # new; LREM l 1 new | LPOS l # | LLEN l | LINDEX l #
        LRANGE l 0 9 | LRANGE l 0 -1 | SORT l | LSET l # #"""),
    "streams": rows("""
        XLEN x | XRANGE x # + COUNT 10 | XRANGE x - + | XREVRANGE x + - COUNT 1 | XREAD COUNT 10 STREAMS x # | XPENDING x g | XPENDING x g - + 10
        XCLAIM x g c 0 1 | XAUTOCLAIM x g c 0 0 COUNT 10 | XREADGROUP GROUP g c STREAMS x 0 | XINFO STREAM x | XINFO GROUPS x | XINFO CONSUMERS x g
        XGROUP CREATE x new 0; XGROUP DESTROY x new | XGROUP CREATECONSUMER x g new; XGROUP DELCONSUMER x g new | XSETID x N
        XADD d 1 f value; XDEL d 1; DEL d | XADD d 1 f value; XDELEX d IDS 1 1; DEL d | XACKDEL x g IDS 1 B
        XGROUP SETID x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x >; XACK x g 1 | XADD x * f value; XTRIM x MAXLEN N"""),
    "places": rows("""
        GEOADD g 10.# 50.5 m0 | GEODIST g m# m1 | GEOHASH g m# | GEOPOS g m# | GEOSEARCH g FROMMEMBER m# BYRADIUS 3 km ASC WITHDIST
        GEOSEARCHSTORE d g FROMMEMBER m# BYBOX 5 5 km | GEORADIUS g 10.5 50.5 3 km | GEORADIUS_RO g 10.5 50.5 3 km COUNT 10
        GEORADIUSBYMEMBER g m# 3 km | GEORADIUSBYMEMBER_RO g m# 3 km COUNT 10"""),
    "applications": [
        "RPUSH l job; BLPOP l 1",  # a queue
        "RPUSH l job; BLMOVE l d LEFT RIGHT 1; LPOP d",  # a reliable one
        "ZADD u -1 new; ZPOPMIN u",  # a priority queue
        "ZRANGEBYSCORE u -inf +inf WITHSCORES LIMIT 0 10",  # a schedule
        "MULTI; INCR d; EXPIRE d 60; EXEC",  # rate limiters
        "MULTI; ZREMRANGEBYSCORE z -inf 0; ZADD z 0 m0; ZCARD z; EXPIRE z 9999; EXEC",
        "ZINCRBY z 7 m#; ZREVRANK z m#; ZREVRANGE z 0 9 WITHSCORES",  # a leaderboard
        "LPUSH l event; LTRIM l 0 N",  # capped lists and streams
        "XADD x MAXLEN ~ N * f value; XREADGROUP GROUP g c COUNT 1 NOACK STREAMS x >",
        "HSET session# user name seen 1; EXPIRE session# 9999; HGETALL session#",  # sessions
    ],
}

# Fulmar executes these in steps. They have only h, s, t, z, y and l.
HUGE = {
    "hashes": rows("HGETALL h | COPY h d REPLACE"),
    "sets": rows("SUNIONSTORE d s t | SINTERSTORE d s t | SDIFFSTORE d s t"),
    "sorted sets": rows("ZUNIONSTORE d 2 z y | ZINTERSTORE d 2 z y | ZINTERCARD 2 z y | ZRANGESTORE d z 0 -1 | COPY z d REPLACE"),
    "lists": rows("LRANGE l 0 -1 | SORT l STORE d"),
}

# The commands on data that have no row.
LEFT_OUT = {
    "no peer has them": "getitem setitem delitem guard incrmany hincrmany mcget mctouch mcset mcdel mcincr mcdump mcflush delmatch receipt",
    "they would take the keys away": "flushall flushdb swapdb",
    "an alias, and an error under LRU": "restore-asking object|freq",
}
