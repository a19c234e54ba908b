"""Lua scripts for scripts.py: fixed cases, locks and rate limiters, and random scripts."""

import hashlib
import random
import re
import shlex

from acl_rules import without

# Each script runs after SET s str, SET n 10. Its keys follow ` <- `, and its arguments follow a comma. Indented lines
# continue the script above. Behaviour that C leaves undefined, such as converting 2^63 to an integer, is omitted.
# So are arguments such as 0.1, which the referee writes with 17 digits, unlike later releases.
GIVEN = {
    "replies": r"""
return 1
return 3.99
return -3.99
return 2^53
return -2^63
return 1e15
return true
return false
return nil
return
return 'x'
return ''
return 'a\0\r\nb'
return 1, 2
return {}
return {1, 2, nil, 4}
return {nil, 1}
return {1, 'a', true, false, 3.7, {1, {2, {}}}}
return {[1] = 'a', [2] = 'b', [4] = 'd'}
return {[0] = 'z', 'a'}
return {1, 2, x = 3}
return {x = 3}
return {ok = 'fine'}
return {ok = ''}
return {{ok = 'a\0b'}, {err = 'c\0d'}}
return {ok = 1}
return {ok = 'a', 1, 2}
return {ok = 'two\r\nlines'}
return {err = 'ERR bad'}
return {err = 'bad'}
return {err = '-ERR bad'}
return {err = ''}
return {err = 1}
return {err = 'two\r\nlines'}
return {ok = 'a', err = 'b'}
return {{err = 'x y'}, {ok = 'y'}, 3}
return {double = 3.25}
return {double = 1e100}
return {double = 0.125}
return {double = 1/0}
return {double = '3'}
return {map = {a = 1}}
return {map = {[1] = {map = {b = true}}}}
return {map = 1}
return {set = {a = true}}
return {set = {[5] = 1}}
return {big_number = '123456789012345678901234567890'}
return {big_number = '12\r\n'}
return {verbatim_string = {format = 'txt', string = 'hello'}}
return {verbatim_string = {format = 'markdown', string = 'hello'}}
return {verbatim_string = {string = 'hello'}}
return {1, {double = 1.5}, {map = {a = {set = {b = true}}}}, {big_number = '1'}}
return function() end
return {function() end, 1}
return setmetatable({}, {__index = function(t, i) if i < 4 then return i end end})
local t = {} for i = 1, 100 do t = {t} end return t
local t = {} for i = 1, 5000 do t[i] = i end return t
return redis.error_reply('bad')
return redis.error_reply('ERR bad')
return redis.error_reply('-ERR bad')
return redis.error_reply('MY bad')
return redis.error_reply('')
return redis.error_reply()
return redis.error_reply(1)
return redis.error_reply('a', 'b')
return redis.error_reply('bad').err
return redis.error_reply('\n\rbad\r\n')
return redis.error_reply('\r\nMY bad \r\nthing\r\n')
return redis.error_reply(' \r\n bad')
return {err='\n\rbad\r\n'}
return redis.status_reply('fine')
return redis.status_reply('fine').ok
return redis.status_reply()
return redis.status_reply({})
return {KEYS, ARGV} <- a b , c d
return #KEYS <- a b , c
return KEYS[3] <- a b , c
return KEYS[1] .. ARGV[1] <- a , c
return {ARGV[1] + 1, ARGV[1] * 1.5, type(ARGV[1])} <- , 5
return {KEYS['1'] == nil, KEYS.x == nil, KEYS[0] == nil} <- a
KEYS[1] = 'x' ARGV[5] = 'y' return {KEYS[1], #ARGV} <- a , b
""",
    "commands": r"""
return redis.call('get', 's')
return redis.call('GeT', KEYS[1]) <- s
return redis.call('get', 'none')
return type(redis.call('get', 'none'))
return redis.call('mget', 's', 'none', 'n')
return #redis.call('mget', 's', 'none', 'n')
return redis.call('mget', unpack(KEYS)) <- s none n
return redis.call('set', 'k', 'v')
return redis.call('set', 'k', 'v').ok
return {redis.call('set', 's', 'v', 'nx'), redis.call('set', 's', 'v', 'xx', 'get'), redis.call('get', 's')}
return {redis.call('set', KEYS[1], ARGV[1]), redis.call('get', KEYS[1])} <- k , v
return redis.call('incr', 'n')
return redis.call('incr', 'n') + 0.5
return redis.call('incrbyfloat', 'n', 1.5)
return redis.call('get', 'n') + 1
return redis.call('get', 's') .. 1
return redis.call('ping')
return redis.call('info', 'server'):match('redis_version:%d+')
redis.call('set', 'k', 1) return redis.call('info', 'keyspace'):match('keys=%d+')
return redis.call('echo', 'x')
return redis.call('type', 's')
return redis.call('type', 's').ok
return redis.call('exists', 's', 'n', 'x')
return redis.call('del', 's', 'n', 'x')
return {redis.call('dbsize'), redis.call('flushall'), redis.call('dbsize')}
local t = redis.call('keys', '*') table.sort(t) return t
local t, r = {}, {0} repeat r = redis.call('scan', r[1], 'match', 's*') t[#t + 1] = r[2][1] until r[1] == '0' return t
return {#redis.call('time'), type(redis.call('time')[1])}
return {redis.call('expire', 's', 100), redis.call('ttl', 's'), redis.call('ttl', 'n'), redis.call('ttl', 'x')}
return {redis.call('set', 's', 'x', 'ex', 1e2), redis.call('ttl', 's'), redis.call('persist', 's')}
redis.call('set', KEYS[1], 1, 'px', 20) for i = 1, 2e7 do end return redis.call('get', KEYS[1]) <- k
local t = {} for i, v in ipairs({1.5, 0.125, 3.0, -7, 1e15, 1e16, 2^52, 2^53, -2^53, 1e100, 1234567.875})
    do redis.call('set', 'k', v) t[i] = redis.call('get', 'k') end return t
return {redis.call('set', 1, 2), redis.call('get', '1'), redis.call('append', 1, 3.0), redis.call('incrby', 1, 1e3)}
return redis.call('incrby', 'n', 2.5)
return redis.call('incr', 's')
return redis.pcall('incr', 's')
return redis.pcall('incr', 's').err
local e = redis.pcall('incr', 's') e.err = 'other' return e
return {redis.pcall('get'), redis.pcall('get', 's'), 3}
return redis.call('set', 's', 'x', 'EX', '0')
return redis.call('set', 's', 'x', 'BAD')
return redis.call('scan', 'x')
return redis.call('nosuch')
return redis.pcall('nosuch', 'a')
return redis.call('', 's')
return redis.call('get ', 's')
return redis.call(1)
return redis.call('get')
return redis.call('get', 's', 'x')
return redis.pcall('get')
return redis.call()
return redis.pcall()
return redis.call(nil)
return redis.call({})
return redis.call('get', nil)
return redis.call('get', {})
return redis.pcall('get', true)
return redis.call('config', 'get', 'maxmemory')
return redis.call('config')
return redis.call('client', 'id')
return redis.call('acl', 'whoami')
return redis.call('latency', 'latest')
return redis.call('multi')
return redis.call('exec')
return redis.call('discard')
return redis.call('watch', 'k')
return redis.call('unwatch')
return redis.call('eval', 'return 1', 0)
return redis.call('evalsha', 'x', 0)
return redis.call('script', 'load', 'return 1')
return redis.call('auth', 'x')
return redis.call('hello', '3')
return redis.call('reset')
return redis.call('quit')
return redis.pcall('multi')
return redis.call('select', '0')
return redis.call('select', '1')
redis.call('set', 'k', 1) redis.call('nosuch')
return redis.call('get', 'k')
""",
    "resp 3": r"""
return redis.setresp(3)
return redis.setresp(4)
return redis.setresp('3')
return redis.setresp()
return redis.setresp(2, 3)
redis.setresp(3) return redis.call('get', 'none')
redis.setresp(3) return type(redis.call('get', 'none'))
redis.setresp(3) return redis.call('mget', 's', 'none', 'n')
redis.setresp(3) return type(redis.call('mget', 'none', 's')[2])
redis.setresp(3) return {true, false}
redis.setresp(3) return {map = {a = true}}
redis.setresp(3) return false
redis.setresp(3) return nil
redis.setresp(3) return redis.call('incrbyfloat', 'n', '1.5')
redis.setresp(3) return redis.call('info', 'server').verbatim_string.format
redis.setresp(3) return redis.call('command', 'docs', 'get').map.get.map.group
redis.setresp(3) return redis.call('command', 'info', 'get')[1][3].set.readonly
return redis.call('command', 'docs', 'get')[1]
redis.setresp(3) return redis.pcall('incr', 's')
redis.setresp(3) redis.setresp(2) return {type(redis.call('get', 'none')), true}
return {type(redis.call('get', 'none')), true}
""",
    "errors": r"""
return +
return 1 +
local function f()
for
x
return 'unfinished
return [[unfinished
return 1; return 2
return 3..''
return 1 -- a comment
-- a comment
return 7//2
return 1&2
local a <const> = 1
return x
nosuch()
nosuch.x = 1
return _G.x
x = 1
function f() end
for i = 1, 3 do y = i end
_G.x = 1
rawset(_G, 'x', 1)
setmetatable(_G, {})
getmetatable(_G).__index = nil
getmetatable('').__index = nil
string.x = 1
redis.call = nil
cjson.x = 1
KEYS = 1
local t = nil return t.x
local t = {} return t.x.y
local t = {} t.x()
local t = {} t:x()
return ('x'):foo()
return redis.foo()
local a a()
return (nil)()
return (5):x()
local a = 'x' return a + 1
return {} + 1
return -'x'
return 'a' .. nil
return 'x' .. redis.call('get', 'none')
return 'a' < 1
return {} < {}
return #5
return #nil
if redis.call('get', 'n') > 5 then return 1 end
for k in pairs(nil) do end
for i = 'a', 2 do end
local t = {} t[nil] = 1
local t = {} t[0/0] = 1
return setmetatable(1, {})
return setmetatable(setmetatable({}, {__metatable = 'locked'}), {})
error('boom')
error('boom', 0)
error('boom', 2)
error('')
error()
error(5)
error(true)
error('MY code')
error('two\r\nlines')
error({err = 'ERR boom'})
error({err = 'MY boom'})
error({err = 'boom', x = 1})
error({err = 5})
error(redis.error_reply('boom'))
error(redis.error_reply('MY boom'))
error(redis.pcall('incr', 's'))
local ok, e = pcall(redis.call, 'incr', 's') error(e)
assert(false)
assert(nil, 'boom')
assert(nil, {err = 'x'})
return assert(1, 2)
return assert()
return {pcall(error, 'boom')}
return {pcall(error, {err = 'x', code = 5})}
return {pcall(error, {ok = 'x'})}
return {pcall(error)}
return {pcall(redis.call, 'nosuch')}
return type(select(2, pcall(redis.call, 'nosuch')))
return {pcall(function() return nosuch end)}
return {pcall(function() nosuch = 1 end)}
return {pcall(function() local x x.y = 1 end)}
return {pcall(function() return 1, 2, 3 end)}
return {pcall(1)}
return {xpcall(function() error('x') end, function(e) return 'handled ' .. e end)}
return {xpcall(function() return redis.call('nosuch') end, function(e) return e end)}
return {xpcall(function() return 1 end, function(e) return e end)}
return coroutine.wrap(function() return redis.call('nosuch') end)()
return {coroutine.resume(coroutine.create(function() error('x') end))}
return coroutine.yield(5)
local function f()
    error('x')
    end

    f()
local function f()
    redis.call('nosuch')
    end

    f()
local function f()
    error('x', 2)
    end

    f()
return
    redis.call(
    'incr',
    's')
table.sort({3, 2, 1}, function(a, b)
    return a.x < b.x end)
loadstring('\n\nreturn nosuch', '@named')()
""",
    "sandbox": r"""
return io
return require('os')
return dofile
return loadfile('x')
return package
return module
return debug
return print('x')
return newproxy
return getfenv
return setfenv(1, {})
return __redis__compare_helper
return arg
return ...
return _VERSION
local t = {} for k in pairs(_G) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(redis) do if k ~= "register_function" then t[#t + 1] = k end end table.sort(t) return t
local t = {} for k in pairs(string) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(table) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(math) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(coroutine) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(cjson) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(cmsgpack) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(struct) do t[#t + 1] = k end table.sort(t) return t
local t = {} for k in pairs(bit) do t[#t + 1] = k end table.sort(t) return t
return type(getmetatable(_G))
return rawget(_G, 'x')
return {rawget(_G, 'type') == type, rawget(redis, 'call') == redis.call, next(bit) ~= nil}
table.insert(redis, 1)
return _G[{}]
return loadstring('\27Lua')
return loadstring('return 5')()
return {loadstring('return +') == nil, select(2, loadstring('return +'))}
return loadstring(string.dump(function() return 5 end)) == nil
return load(function() return nil end) ~= nil
return {type(gcinfo()), type(collectgarbage('count')), collectgarbage()}
return coroutine.wrap(function() coroutine.yield(5) end)()
return coroutine.wrap(function() return redis.call('get', 's') end)()
""",
    "redis": r"""
return redis.sha1hex('')
return redis.sha1hex('abc')
return redis.sha1hex(0.1)
return redis.sha1hex()
return redis.sha1hex('a', 'b')
return redis.log(redis.LOG_DEBUG, 'x', 'y')
return redis.log('x')
return redis.log(9, 'x')
return redis.log('x', 'x')
return {redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING}
return {redis.REPL_ALL, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_NONE}
return redis.replicate_commands()
return redis.set_repl(redis.REPL_ALL)
return redis.set_repl(99)
return redis.set_repl()
return redis.breakpoint()
return {redis.acl_check_cmd('get', 's'), redis.acl_check_cmd('set', 's', 1)}
return redis.acl_check_cmd('nosuch')
return redis.acl_check_cmd()
return redis.nosuch
""",
    "numbers": r"""
return tostring(1)
return {tostring(1e14), tostring(1e15), tostring(2^53), tostring(0.1), tostring(1/3), tostring(-1/0), tostring(3.0)}
return 1.5 .. '|' .. 10000000000000000 .. '|' .. 10/2
return {tostring(nil), tostring(true), tostring(cjson.null)}
return tostring(setmetatable({}, {__tostring = function() return 'T' end}))
return tostring()
return {7 % 3, -7 % 3, 7 % -3, 2^10, 10/4*2, '10' + 5, '0x10' + 0, '3' * '4', 0xA, .5*2}
return {tonumber('0x10'), tonumber('10', 2), tonumber('zz', 36), tonumber('1e3'), tonumber(' 12 ')}
return {tonumber('12a') == nil, tonumber('') == nil, tonumber('8', 8) == nil, tonumber(nil) == nil}
return tonumber()
return tonumber('5', 1)
return {1 == 1.0, '1' == 1, 'a' < 'b', 'Z' < 'a', 'a' < 'B', '' < 'a', '10' < '9', 'a\0b' < 'a\0c'}
return {math.floor(3.7), math.ceil(3.2), math.floor(-3.5), math.abs(-2), math.max(1, 5, 2), math.min(4, 2)}
return {math.fmod(-7, 3), math.mod(5, 3), math.modf(3.7), math.ldexp(0.5, 4), math.frexp(8)}
return {tostring(math.sqrt(2)), tostring(math.sin(1)), tostring(math.log(10)), tostring(math.pi), tostring(math.exp(1))}
return math.floor('10.7')
return math.floor('x')
return math.max()
math.randomseed(5) return {math.random(1000), math.random(1000), math.random(5, 10), tostring(math.random())}
math.randomseed(redis.call('time')[1]) return math.random() < 1
return math.random(0)
return math.random(5, 1)
local s = 0 for i = 10, 1, -3 do s = s + i end for i = 1, 2, 0.25 do s = s + i end return s
""",
    "strings": r"""
return {string.byte('abc', 1, -1)}
return string.char(72, 105)
return string.char(256)
return {string.find('hello', 'l'), string.find('hello', 'l+'), string.find('a.b', '.', 2, true)}
return {string.find('hello', '(l)(l)')}
return {string.find('hello', '', 10)}
return string.find('hello', 'x')
return {string.match('key:123', '(%a+):(%d+)')}
return {string.match('hello', '()ll()')}
return string.match('  trim ', '^%s*(.-)%s*$')
return {string.gsub('hello world', '%w+', '%0 %0')}
return {string.gsub('hello', 'l', 'L', 1)}
return {string.gsub('$name is', '%$(%w+)', {name = 'Ann'})}
return {string.gsub('abc', '%w', function(c) return c:upper() end)}
return {string.gsub('x{a{b}c}y', '%b{}', '-')}
return {string.gsub('THE fox', '%f[%a]%a+', 'w')}
return {string.gsub('abc', '%', 'x')}
return {string.gsub('abc', '[a', 'x')}
return {string.gsub('abc', 'a', '%9')}
local t = {} for k, v in string.gmatch('a=1,b=2', '(%w+)=(%w+)') do t[#t + 1] = k .. v end return t
return string.format('%5.2f|%d|%s|%x|%X|%o|%c|%%|%i|%u', 3.14159, 42, 'str', 255, 255, 8, 65, 7, 8)
return string.format('%e|%g|%E|%G', 12345.678, 0.0001, 1e100, 1e100)
return string.format('%5s|%-5s|%05d|%+d|% d|%.3s|%.17g|%.14g', 'ab', 'ab', 42, 42, 42, 'abcdef', 0.1, 0.1)
return string.format('%q', 'a"b\nc\\d\0e')
return string.format('%d', 3.99)
return string.format('%d', 'x')
return string.format('%s', {})
return string.format('%s')
return string.format('%y', 1)
return string.format('%1000d', 1)
return {string.len('a\0b'), string.lower('ÀbC'), string.upper('àbC'), string.rep('ab', 3), string.rep('ab', -1)}
return {string.reverse('abc'), ('x'):rep(3)}
return {string.sub('hello', 2, -2), string.sub('hello', -3), string.sub('hello', 0), string.sub('hello', 10)}
return '\65\066\x41' .. [==[a]]b]==]
""",
    "tables": r"""
return {select('#', 1, nil, 3), select(2, 'a', 'b', 'c')}
return {select(-1, 'a', 'b', 'c')}
return select(0, 1)
return {unpack({1, 2, 3}, 2)}
return {unpack({1, 2, 3}, 1, 1e7)}
return {next({5})}
return next({}, 1)
return {table.concat({1, 2, 3}, ','), table.concat({1, 2, 3}, ',', 2, 3), table.concat({})}
return table.concat({1, {}, 3}, ',')
local t = {} for i = 1, 30000 do t[i] = ('x'):rep(100) .. i end return #table.concat(t)
return coroutine.wrap(function() local s = ('x'):rep(1e6) for i = 1, 100 do local t = s .. i end return 1 end)()
return table.concat({1, 2, nil, 4}, ',')
local t = {1, 2, 3} table.insert(t, 4) table.insert(t, 1, 0) return {table.remove(t), table.remove(t, 1), t}
return table.insert({}, 1, 2, 3)
return table.insert(nil, 1)
local t = {3, 1, 2} table.sort(t) table.sort(t, function(a, b) return a > b end) return t
local t = {3, 'a', 2} table.sort(t) return t
return {table.getn({1, 2, 3}), table.maxn({1, 2, [10] = 3})}
return table.foreachi({5, 6}, function(k, v) if v == 6 then return k end end)
return table.unpack
local function f(...) return {arg.n, select('#', ...), ...} end return f(unpack(ARGV)) <- , a b c
local m = setmetatable({}, {__index = function(t, k) return k .. '!' end, __call = function(t, a) return a * 2 end,
    __add = function() return 42 end, __len = function() return 9 end}) return {m.x, m(4), m + 1, #m}
""",
    "cjson": r"""
return cjson.encode({1, 2, 3})
return cjson.encode({a = {}})
return cjson.encode({{}, {{}}})
return cjson.encode('a"b\\c/d\n\r\t\b\f\0\1\127é')
return cjson.encode({0.1, 1/3, 1e14, 1e15, 1e100, -0.5, 123456789012345678, 2^53, 3})
return cjson.encode({true, false, cjson.null})
return cjson.encode(nil)
return cjson.encode({nil, 2})
return cjson.encode({[5] = 5})
return cjson.encode({[20] = 5})
return cjson.encode({[0] = 5})
return cjson.encode({[1700000000000] = 5})
return cjson.encode({[1.5] = 5})
return cjson.encode({[true] = 1})
return cjson.encode(1/0)
return cjson.encode(function() end)
return cjson.encode()
return cjson.encode(1, 2)
return cjson.encode(redis.call('mget', 'none', 's'))
return cjson.encode(KEYS) <- a b
return cjson.encode(cjson.decode('{"a":[]}'))
return cjson.encode(cjson.decode('{"a":null}'))
local t = {} t[1] = t return cjson.encode(t)
local t = {} for i = 1, 999 do t = {t} end return #cjson.encode(t)
return cjson.decode('[1,-2.5e3,"x",true,false,null,[],{}]')
return cjson.decode('{"a":{"b":[1,{"c":"d"}]}}').a.b[2].c
return cjson.decode('{"1":"a"}')['1']
return {cjson.decode('"x"'), cjson.decode(' 5 '), cjson.decode('true'), cjson.decode('0x10'), cjson.decode('05')}
return {cjson.decode('null') == cjson.null, type(cjson.null), #cjson.decode('[1,null,3]')}
return cjson.decode('"\\u00e9\\u20ac\\ud83d\\ude00\\n\\t\\/\\"\\\\\\b\\f\\r"')
return tostring(cjson.decode('12345678901234567890')) .. tostring(cjson.decode('Infinity')) .. cjson.decode('0.1')
return cjson.decode('[1,2')
return cjson.decode('[1,]')
return cjson.decode('[1 2]')
return cjson.decode('[1,2}')
return cjson.decode('{a:1}')
return cjson.decode('{1:2}')
return cjson.decode('{"a" 1}')
return cjson.decode('{"a":1,}')
return cjson.decode('')
return cjson.decode('[1] x')
return cjson.decode('true false')
return cjson.decode('nul')
return cjson.decode('"x')
return cjson.decode('"\\x"')
return cjson.decode('"\\ud83d"')
return cjson.decode('"a\0b"')
return cjson.decode()
return cjson.decode(nil)
return cjson.decode({})
return cjson.decode(5)
return #cjson.decode(string.rep('[', 1000) .. string.rep(']', 1000))
return cjson.decode(string.rep('[', 1001) .. string.rep(']', 1001))
return {pcall(cjson.decode, '[')}
return {cjson._NAME, cjson._VERSION, type(cjson.new().encode)}
return {cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision(), cjson.encode_keep_buffer(),
    cjson.encode_invalid_numbers(), cjson.decode_invalid_numbers(), cjson.encode_sparse_array()}
cjson.encode_sparse_array(true) local s = cjson.encode({[20] = 5}) cjson.encode_sparse_array(false) return s
cjson.encode_number_precision(3) local s = cjson.encode(1/3) cjson.encode_number_precision(14) return s
cjson.encode_max_depth(2) local r = {pcall(cjson.encode, {{{}}})} cjson.encode_max_depth(1000) return r
cjson.decode_max_depth(2) local r = {pcall(cjson.decode, '[[[]]]')} cjson.decode_max_depth(1000) return r
cjson.encode_invalid_numbers('null') local s = cjson.encode({1/0}) cjson.encode_invalid_numbers(false) return s
return cjson.encode_number_precision(17)
return cjson.encode_invalid_numbers('x')
return cjson.encode_max_depth(1, 2)
local json = cjson.new() json.encode_invalid_numbers(true) return {json.encode({1/0, -1/0}), pcall(cjson.encode, 1/0)}
return {cjson.decode('"a\nb"'), cjson.decode('-0x1F')}
return cjson.encode_sparse_array('x')
""",
    "cmsgpack": r"""
return cmsgpack.pack(127, 128, 255, 256, 65535, 65536, 4294967295, 4294967296, 2^53)
return cmsgpack.pack(-1, -32, -33, -128, -129, -32768, -32769, -2147483648, -2147483649, -2^63)
return cmsgpack.pack(1.5, 0.1, 1e100, 1/0, -0.5, 16777216.5)
return cmsgpack.pack(true, false, nil, 'a', '', {}, {1, 2, 3}, {a = 1}, {[2] = 1}, {[1.5] = 1}, {{{}}})
return {cmsgpack.pack(('x'):rep(31)):byte(1, 3)}
return {cmsgpack.pack(('x'):rep(32)):byte(1, 3)}
return {cmsgpack.pack(('x'):rep(256)):byte(1, 4)}
return {cmsgpack.pack(('x'):rep(65536)):byte(1, 6)}
local t = {} for i = 1, 16 do t[i] = i end return cmsgpack.pack(t)
local t = {1} for i = 1, 20 do t = {t} end return cmsgpack.pack(t)
return cmsgpack.pack(function() end)
return cmsgpack.pack()
return {cmsgpack.unpack(cmsgpack.pack(1, 'a', {2, {3}}, true, false, 1.5, {5}))}
return cmsgpack.unpack(cmsgpack.pack({a = {b = 'c'}})).a.b
return {cmsgpack.unpack(cmsgpack.pack(-1, -129, -40000, -2^40, 2^40, 70000, 300, 200))}
return {tostring(cmsgpack.unpack('\202\63\128\0\0')), tostring(cmsgpack.unpack(cmsgpack.pack(0.1)))}
return cmsgpack.unpack('\193')
return cmsgpack.unpack('')
return cmsgpack.unpack('\146\1')
return cmsgpack.unpack('\217\5ab')
return cmsgpack.unpack('\196\1a')
return cmsgpack.unpack('\221\255\255\255\255')
return cmsgpack.unpack()
return cmsgpack.unpack({})
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3))}
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 2)}
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 4)}
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), -1)}
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2)}
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2, 1)}
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3))}
return {cmsgpack._NAME, cmsgpack._VERSION}
""",
    "struct": r"""
return struct.pack('>I4<I4>I2I3I8', 1, 1, 1, 2, 3)
return struct.pack('bBhHlLiIT', 1, 2, 3, 4, 5, 6, 7, 8, 9)
return struct.pack('>i8i2b', -2, -3, 300)
return struct.pack('>fd', 1.5, 2.5)
return struct.pack('sc3c0Bc0bxb', 'abc', 'abcd', 'abc', 3, 'abc', 1, 2)
return struct.pack('!4bi', 1, 2)
return struct.pack('!bi4', 1, 2)
return struct.pack('!3bi4', 1, 2)
return struct.pack('c5', 'abc')
return struct.pack('z', 1)
return struct.pack('i')
return struct.pack('i', 'x')
return struct.pack('I33', 1)
return struct.pack()
return {struct.unpack('>I4', '\0\0\1\0')}
return {struct.unpack('<i2b', '\255\255\255')}
return {struct.unpack('sBc0', 'abc\0\3defg')}
return {struct.unpack('c3', 'abcdef', 3)}
return {struct.unpack('bxb', '\1\0\2')}
return {tostring(struct.unpack('>d', struct.pack('>d', 0.1))), tostring(struct.unpack('>f', struct.pack('>f', 0.1)))}
return {struct.unpack('s', 'abc')}
return {struct.unpack('c3', 'ab')}
return {struct.unpack('c0', 'ab')}
return {struct.unpack('>I2', '\0\1\0\2', 4)}
return {struct.unpack('>I2', '\0\1', 0)}
return {struct.unpack('i4')}
return {struct.size('i4i8'), struct.size('bBhHlLiIfdTx'), struct.size('!8bd'), struct.size('c10')}
return struct.size('s')
return struct.size('I2147483648')
""",
    "bit": r"""
return {bit.tobit(0xffffffff), bit.tobit(2^32 + 1), bit.tobit(1.5), bit.tobit(2.5), bit.tobit(1e20)}
return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -4), bit.tohex(-1), bit.tohex(5, 0)}
return {bit.bnot(0), bit.band(0xff, 0x0f, 0x3), bit.bor(1, 2, 4), bit.bxor(5, 1), bit.band('7', 3)}
return {bit.lshift(1, 4), bit.lshift(1, 31), bit.lshift(1, 32), bit.rshift(-1, 28), bit.arshift(-256, 4)}
return {bit.rol(0x12345678, 8), bit.ror(0x12345678, 8), bit.bswap(0x12345678)}
return bit.band('x', 3)
return bit.band()
""",
}

# Lua's own functions take hours for these, or give no chance to end the script.
ENDLESS_STEPS = [line.strip() for line in r"""
    xpcall(function() while true do end end, function() while true do end end)
    string.find(('a'):rep(60), ('a*'):rep(20) .. 'b')
    for _ in string.gfind(('a'):rep(1e6), 'a-b') do end
    string.match(('('):rep(1e6), '%b()')
    string.gsub(('a'):rep(1e6), '[' .. ('b'):rep(1e5) .. 'a]*c', '')
    local text, part = ('a'):rep(2e6), ('a'):rep(1e6) .. 'b' while true do text:find(part, 1, true) end
    while true do string.rep('', 2^31 - 1) end
    while true do table.insert({}, 1 - 2^31, 1) end
    local t = {} for i = 29, 0, -1 do t[2^i] = 1 end while true do table.foreachi(t, math.randomseed) end
    local s, t = ('\0'):rep(1e5), {} for i = 1, 1e5 do t[i] = s end table.sort(t)
    local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)
    loadstring('return ' .. ('a or '):rep(1e6) .. 'a')
    local t = {} for i = 1, 3e5 do t[i] = 1 end for i = 1, 3e5 do t[i] = nil end local all, one = {}, {set = t} for i = 1, 1e5 do all[i] = one end return all
    local t = {1} for i = 1, 30 do t = {t, t} end while true do pcall(cjson.encode, t) end
    local t = {1} for i = 1, 15 do t = {t, t, t, t} end while true do pcall(cmsgpack.pack, t) end
""".strip().splitlines()]

# Single steps that would take gigabytes, and a part of their replies. The key `long` has 4 MB.
MANY = "local s, t = redis.call('get', 'long'), {} for i = 1, 500 do t[i] = s end "
FILL = "local t = {} KEYS.left = t for i = 1, %d do t[i] = ('x'):rep(1e6 + i) end return 'filled'"
HUGE_STEPS = [
    (MANY + "return struct.pack(('c0'):rep(500), unpack(t))", "not enough memory"),
    (MANY + "return cmsgpack.pack(t)", "not enough memory"),
    (MANY + "return math.max(unpack(t))", "not enough memory"),
    (MANY + "redis.log(redis.LOG_DEBUG, unpack(t)) return 'logged'", "logged"),
    (MANY + "return redis.call('mset', unpack(t))", "the command is too long"),
    (MANY + "local function f() return (string.gsub('ab', '.', function(c) return c == 'a' and s or f() end)) end f()",
     "not enough memory"),
    ("local t = {} for i = 1, 500 do t[i] = 'long' end return #redis.call('mget', unpack(t))", "not enough memory"),
    ("return cmsgpack.unpack(('\\1'):rep(8e6))", "too many return values"),
    # What it leaves in KEYS does not raise the limit for its next run.
    *[(FILL % 100, "filled"), (FILL % 140, "not enough memory")] * 2,
    ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
    ("return " + "a or " * 1_000_000 + "a", "takes too much memory or time"),
]

# Turns values into a text that does not depend on the order in tables.
SHOW = """local function show(value)
    if type(value) ~= 'table' then return type(value) .. ':' .. tostring(value) end
    local all = {}
    for key, inner in pairs(value) do all[#all + 1] = show(key) .. '=' .. show(inner) end
    table.sort(all)
    return '{' .. table.concat(all, ',') .. '}'
end """
JSON_PARTS = (rb'[ [ ] ] { } , , : " " "a" "a": [1, {"k": \ \n \u \u00e9 \ud83d \ude00 \u0000 0 1 25 - + . e E e+ 1e400 0x1f '
              rb"true false null nul inf Infinity nan NaN g").split() + [b" ", b"\n", b"\0", b"\xff"]
# Scripts that decode ARGV[1], and the parts of which that is made.
DECODERS = {
    "return show(cjson.decode(ARGV[1]))": [part for part in JSON_PARTS if part != b"0x1f"],
    "local json = cjson.new() json.decode_invalid_numbers(false) return show(json.decode(ARGV[1]))": JSON_PARTS,
    "return show(cjson.encode(cjson.decode('[' .. ARGV[1] .. ']')))": [b"1", b"0", b".", b"e", b"-", b",", b"99999", b'"/"'],
    "local all = {cmsgpack.unpack(ARGV[1])} return {show(all), cmsgpack.pack(all[1])}":
        [bytes([byte]) for byte in b"\0\0\0\1\2\x7f\x80\x81\x90\x91\x92\xa0\xa1\xc0\xc1\xc2\xc3\xca\xcc\xcd\xce\xd0\xd1\xd2\xd9"
         b"\xda\xdc\xde\xe0\xff"],
    "return show({struct.unpack(ARGV[1], '\\2abc\\0\\255\\254\\1' .. ('\\3xy'):rep(6))})":
        b"b B h H i i3 I2 l f d s c c2 Bc0 x < > ! !2 z".split(),
    "return struct.pack(ARGV[1], 1, -2, 300, 'text', 5.5)": b"b B h i i3 I2 l f d s c c2 c0 x < > ! !2 !3".split(),
}

# Commands, one after the other, on a server without scripts; `sha:` and `SHA:` are the SHA-1 of what follows.
COMMANDS = r"""
EVAL
EVAL 'return 1'
EVAL 'return 1' x
EVAL 'return 1' 1.0 a
EVAL 'return 1' -1
EVAL 'return 1' 1
EVAL 'return 1' 9223372036854775807
EVAL 'return 1' 99999999999999999999
EVAL 'return 1' 1 a b
EVAL '' 0
EVAL_RO
EVAL_RO 'return 1'
EVAL_RO 'return 1' 0
EVAL_RO 'return redis.call("get", KEYS[1])' 1 s
EVAL_RO 'return redis.call("set", KEYS[1], 1)' 1 s
EVAL_RO 'return redis.pcall("set", KEYS[1], 1)' 1 s
EVAL_RO 'return redis.call("set")' 1 s
EVAL_RO 'return redis.call("getex", KEYS[1])' 1 s
EVAL_RO 'return redis.call("touch", KEYS[1])' 1 s
EVAL_RO 'return redis.call("flushall")' 0
EVALSHA
EVALSHA x
EVALSHA x 0
EVALSHA 'sha:return 7' 0
EVALSHA 'sha:return 7' x
EVALSHA 'sha:return 7' 1
EVALSHA_RO
EVALSHA_RO 'sha:return 7' 0
EVAL 'return 7' 0
EVALSHA 'sha:return 7' 0
EVALSHA 'SHA:return 7' 0
evalsha 'sha:return 7' 1 a
EVALSHA_RO 'sha:return 7' 0
SCRIPT
SCRIPT LOAD
SCRIPT LOAD 'return 8'
SCRIPT LOAD 'return 8' x
SCRIPT LOAD 'return +'
SCRIPT LOAD ''
script load 'return 8'
EVALSHA 'sha:return 8' 0
SCRIPT EXISTS
SCRIPT EXISTS 'sha:return 8' x 'SHA:return 7' 'sha:return 9'
SCRIPT EXISTS 'sha:return +'
SCRIPT LOAD 'return redis.call("set", KEYS[1], 1)'
EVALSHA_RO 'sha:return redis.call("set", KEYS[1], 1)' 1 s
SCRIPT FLUSH x
SCRIPT FLUSH ASYNC x
EVALSHA 'sha:return 8' 0
SCRIPT FLUSH
EVALSHA 'sha:return 8' 0
SCRIPT EXISTS 'sha:return 8'
EVAL 'return 8' 0
SCRIPT FLUSH ASYNC
SCRIPT EXISTS 'sha:return 8'
SCRIPT FLUSH sync
SCRIPT KILL
SCRIPT KILL x
SCRIPT NOSUCH
SCRIPT NOSUCH a
EVAL '#!lua\nreturn 1' 0
EVAL '#!lua \nreturn 1' 0
EVAL '#!lua\n' 0
EVAL '#!lua' 0
EVAL '#!lua return 1' 0
EVAL ' #!lua\nreturn 1' 0
EVAL '#!LUA\nreturn 1' 0
EVAL '#!python\nreturn 1' 0
EVAL '#!\nreturn 1' 0
EVAL '#!lua name=x\nreturn 1' 0
EVAL '#!lua flags=\nreturn 1' 0
EVAL '#!lua flags=bogus\nreturn 1' 0
EVAL '#!lua flags=no-writes, allow-oom\nreturn 1' 0
EVAL '#!lua flags=no-writes,allow-oom,allow-stale,no-cluster,allow-cross-slot-keys\nreturn 1' 0
EVAL '#!lua flags=no-writes\nreturn redis.call("get", KEYS[1])' 1 s
EVAL '#!lua flags=no-writes\nreturn redis.call("set", KEYS[1], 1)' 1 s
EVAL '#!lua flags=no-writes\nreturn redis.pcall("set", KEYS[1], 1)' 1 s
EVAL '#!lua\nreturn redis.call("set", KEYS[1], 1)' 1 s
EVAL '#!lua\n\nreturn x' 0
EVAL '#!lua\nreturn +' 0
EVAL_RO '#!lua\nreturn 1' 0
EVAL_RO '#!lua flags=no-writes\nreturn 1' 0
SCRIPT LOAD '#!lua flags=bogus\nreturn 1'
SCRIPT LOAD '#!lua flags=no-writes\nreturn redis.call("set", KEYS[1], 1)'
EVALSHA 'sha:#!lua flags=no-writes\nreturn redis.call("set", KEYS[1], 1)' 1 s
COMMAND GETKEYS EVAL 'return 1' 2 a b c
CONFIG GET lua-time-limit
CONFIG GET busy-reply-threshold
CONFIG SET lua-time-limit 4000
CONFIG GET busy-reply-threshold
CONFIG SET busy-reply-threshold 5000
"""


def sha(script):
    """The script's SHA-1, for EVALSHA."""
    return hashlib.sha1(script.encode()).hexdigest()


def given(text):
    """Yields an EVAL command for each script in `text`."""
    for entry in re.split(r"\n(?=\S)", text.strip()):
        script, _, rest = entry.partition(" <- ")
        keys, _, arguments = rest.partition(",")
        yield "EVAL", script, len(keys.split()), *keys.split(), *arguments.split()


def commands():
    """Yields the parsed lines of COMMANDS."""
    for line in COMMANDS.strip().splitlines():
        words = [word.replace("\\n", "\n") for word in shlex.split(line)]
        hashed = {"sha:": lambda word: sha(word[4:]), "SHA:": lambda word: sha(word[4:]).upper()}
        yield [hashed.get(word[:4], str)(word) for word in words]


# ---- transactions and users

USERS = ("ann on nopass ~a* %R~r* %W~w* +@all -incr -script|flush",
         "bob on nopass ~* +@all -@scripting +script|exists +eval_ro")
GET, SET = "return redis.call('get', KEYS[1])", "return redis.call('set', KEYS[1], ARGV[1])"
ATTEMPTS = ("get a", "get b", "get r", "get w", "set r 1", "set w 1", "getset w 1", "mget a b", "mget a r", "incr a",
            "incr b", "incr", "nosuch", "config get x", "keys none", "del a b", "touch b", "exists b")
ANN = ("AUTH", "ann", "")
# Each dialogue uses its own connection; `other:` marks a second client's command.
TALKS = [
    [("MULTI",), ("EVAL", SET, 1, "a", "1"), ("GET", "a"), ("EVAL", "return redis.call('incr', 'a')", 0), ("EXEC",)],
    [("MULTI",), ("EVAL", "return nosuch", 0), ("EVAL", "return +", 0), ("EVALSHA", "f" * 40, 0), ("SET", "a", 9),
     ("EXEC",), ("GET", "a")],
    [("MULTI",), ("EVAL", "return 1"), ("SET", "a", 10), ("EXEC",), ("GET", "a")],
    [("MULTI",), ("EVAL", "return 1", "x"), ("EVAL", "return 1", 5), ("SET", "a", 11), ("EXEC",), ("GET", "a")],
    [("MULTI",), ("SCRIPT", "LOAD", GET), ("EVALSHA", sha(GET), 1, "a"), ("SCRIPT", "EXISTS", sha(GET)),
     ("SCRIPT", "FLUSH"), ("EVALSHA", sha(GET), 1, "a"), ("EXEC",)],
    [("MULTI",), ("EVAL", "redis.setresp(3) return {true, false}", 0), ("EVAL", GET, 1, "none"), ("EXEC",)],
    [("MULTI",), ("EVAL_RO", SET, 1, "a", "1"), ("EVAL", "redis.call('set', 'a', 12) return redis.call('x')", 0),
     ("EXEC",), ("GET", "a")],
    [("WATCH", "a"), ("other:", "EVAL", GET, 1, "a"), ("MULTI",), ("GET", "a"), ("EXEC",)],
    [("WATCH", "a"), ("other:", "EVAL", SET, 1, "a", "v"), ("MULTI",), ("GET", "a"), ("EXEC",)],
    [("WATCH", "a"), ("other:", "EVAL", "redis.call('set', 'a', 'w')", 0), ("MULTI",), ("GET", "a"), ("EXEC",)],
    [("WATCH", "a"), ("EVAL", SET, 1, "a", "x"), ("MULTI",), ("GET", "a"), ("EXEC",)],
    *([ANN] + [("EVAL", f"return redis.{how}(unpack(ARGV))", 0, *attempt.split()) for attempt in ATTEMPTS]
      for how in ("call", "pcall")),
    [ANN, ("EVAL", "return {pcall(redis.call, 'get', 'b')}", 0), ("EVAL_RO", GET, 1, "r"), ("EVAL_RO", GET, 1, "w")],
    [ANN, *(("EVAL", "return 1", len(keys), *keys) for keys in ("a", "b", "r", "w", "ab", ""))],
    [ANN, ("MULTI",), ("EVAL", "return redis.call('get', 'b')", 0), ("EVAL", "return 1", 1, "b"), ("EXEC",)],
    [ANN, ("MULTI",), ("EVAL", "return redis.call('get', 'b')", 0), ("SET", "a", 13), ("EXEC",), ("GET", "a")],
    [ANN, *(("EVAL", "return redis.acl_check_cmd(unpack(ARGV))", 0, *attempt.split()) for attempt in ATTEMPTS)],
    [ANN, ("SCRIPT", "LOAD", GET), ("SCRIPT", "FLUSH"), ("SCRIPT", "KILL")],
    [("AUTH", "bob", ""), ("EVAL", "return 1", 0), ("EVAL_RO", "return 1", 0), ("EVALSHA", "f" * 40, 0),
     ("SCRIPT", "LOAD", GET), ("SCRIPT", "EXISTS", "x"), ("SCRIPT", "KILL"), ("SCRIPT", "FLUSH")],
]

# ---- scripts used by integrations

# Locks and conditional updates, each modelled on one or more integrations.
LOCKS = {
    "release": """
        if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
        return 0""",
    "release or missing": """
        local owner = redis.call('GET', KEYS[1])
        if owner == false then return -1 end
        return owner == ARGV[1] and redis.call('DEL', KEYS[1]) or 0""",
    "extend": """
        if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) end
        return 0""",
    "extend by": """
        if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
        local left = redis.call('pttl', KEYS[1])
        return left > 0 and redis.call('pexpire', KEYS[1], left + ARGV[2]) or 0""",
    "extend or take": """
        if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
        if redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2], 'NX') then return 1 end
        return 0""",
    "take": """
        local owner = redis.call('get', KEYS[1])
        if owner ~= ARGV[1] and (owner or ARGV[3] ~= 'new') then return end
        return redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2])""",
    "look": "return {redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1])}",
    "take all": """
        local taken = 0
        if redis.call('exists', unpack(KEYS)) > 0 then return taken end
        while taken < #KEYS do
            taken = taken + 1
            redis.call('set', KEYS[taken], ARGV[1], 'PX', ARGV[2])
        end
        return taken""",
    "extend all": """
        local owners = redis.call('mget', unpack(KEYS))
        for i = 1, #owners do
            if owners[i] ~= ARGV[1] then return 0 end
        end
        table.foreach(KEYS, function(_, key) redis.call('set', key, ARGV[1], 'PX', ARGV[2], 'XX') end)
        return #owners""",
    "release all": """
        local mine = {}
        for i = 1, #KEYS do
            if redis.call('get', KEYS[i]) == ARGV[1] then table.insert(mine, KEYS[i]) end
        end
        return #mine > 0 and redis.pcall('del', unpack(mine)) or 0""",
    "change": """
        if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
        if #ARGV == 4 then return redis.call('set', KEYS[1], ARGV[2], ARGV[3], ARGV[4]) end
        return redis.call('set', KEYS[1], ARGV[2])""",
    "change for a time": """
        if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
        redis.call('psetex', KEYS[1], ARGV[3], ARGV[2])
        return 1""",
    "delete other": """
        local value = redis.call('get', KEYS[1])
        if value and value ~= ARGV[1] then redis.call('del', KEYS[1]) return true end
        return false""",
    "add": "return redis.call('exists', KEYS[1]) < 1 and redis.call('setex', KEYS[1], ARGV[2], ARGV[1])",
    "count if there": """
        if redis.call('EXISTS', KEYS[1]) == 0 then return false end
        return redis.call('INCRBY', KEYS[1], ARGV[1])""",
    "delete by pattern": """
        local cursor, count = '0', 0
        repeat
            local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 100)
            cursor = page[1]
            for _, key in ipairs(page[2]) do
                if not string.find(key, ':keep$') then count = count + redis.call('DEL', key) end
            end
        until cursor == '0'
        return count""",
    "delete all of a pattern": """
        local keys = redis.call('keys', ARGV[1])
        for i = 1, #keys, 5000 do redis.call('del', unpack(keys, i, math.min(i + 4999, #keys))) end
        return #keys""",
}

# Rate limiters, also modelled on integrations.
LIMITS = {
    "window": """
        local count = redis.call('INCRBY', KEYS[1], ARGV[2])
        if count == tonumber(ARGV[2]) then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
        return count""",
    "window in ms": """
        local left = redis.call('PTTL', KEYS[1])
        if left <= 0 then
            redis.call('SET', KEYS[1], 1, 'PX', ARGV[1])
            return {1, tonumber(ARGV[1])}
        end
        return {redis.call('INCR', KEYS[1]), left}""",
    "points": """
        redis.call('set', KEYS[1], 0, 'EX', ARGV[2], 'NX')
        local points, left = redis.call('incrby', KEYS[1], ARGV[1]), redis.call('pttl', KEYS[1])
        if left == -1 then
            redis.call('expire', KEYS[1], ARGV[2])
            left = 1000 * ARGV[2]
        end
        return {points, left}""",
    "token bucket": """
        redis.replicate_commands()
        local rate, capacity, wanted = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
        local now = tonumber(redis.call('TIME')[1])
        local tokens = tonumber(redis.call('get', KEYS[1]) or capacity)
        local since = math.max(0, now - tonumber(redis.call('get', KEYS[2]) or 0))
        local ttl = math.floor(capacity / rate * 2)
        tokens = math.min(capacity, tokens + since * rate)
        local allowed = tokens >= wanted
        if allowed then tokens = tokens - wanted end
        redis.call('setex', KEYS[1], ttl, tokens)
        redis.call('setex', KEYS[2], ttl, now)
        return {allowed and 1 or 0, tokens}""",
    # The generic cell rate algorithm: the key holds the time at which the full burst is allowed again.
    "cell rate": """
        redis.replicate_commands()
        local burst, interval, time = ARGV[1], ARGV[3] / ARGV[2], redis.call('TIME')
        local now = time[1] - 1700000000 + time[2] / 1000000
        local due = math.max(now, tonumber(redis.call('GET', KEYS[1]) or 0)) + interval
        local room = math.floor((now - due) / interval + burst + 0.01)
        if room < 0 then return {0, 0, tostring(due - now - burst * interval)} end
        redis.call('SET', KEYS[1], due, 'EX', math.ceil(due - now))
        return {1, room, '-1'}""",
}

# ---- transfers between accounts, whose sum never changes

# The script's keys are either declared or built from its arguments.
NAMES = """
local names = {unpack(KEYS)}
if #names == 0 then for i = 2, #ARGV do names[i - 1] = 'account:' .. ARGV[i] end end
"""
MOVE = NAMES + """
local amount, left = tonumber(ARGV[1]), tonumber(redis.call('get', names[1]))
if left < amount * (#names - 1) then return 0 end
redis.call('set', names[1], left - amount * (#names - 1))
for i = 2, #names do
    redis.call('set', names[i], redis.call('get', names[i]) + amount)
end
return 1
"""
SUM = NAMES + """
local sum = 0
for _, name in ipairs(names) do sum = sum + redis.call('get', name) end
return sum
"""
SUM_OF_ALL = """
local sum, cursor = 0, '0'
if ARGV[1] == 'keys' then
    for _, value in ipairs(redis.call('mget', unpack(redis.call('keys', 'account:*')))) do sum = sum + value end
    return sum
end
repeat
    local page = redis.call('scan', cursor, 'match', 'account:*', 'count', 5)
    cursor = page[1]
    for _, name in ipairs(page[2]) do sum = sum + redis.call('get', name) end
until cursor == '0'
return sum
"""

# ---- random scripts

KEYS = ["a", "b", "c", "{a}d", "n", "m", ""]
WORDS = ["x", "ab", "7", "42", "-3", "a b", "", "1.5", "é\r\n", "0"]


class Generator:
    """Random scripts from one seed.

    Each is a list of statements, so that a failing script can be shrunk. Numbers are small integers, values are short,
    and TTLs are multiples of 100 s, rounded when read.
    """

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.one = self.random.choice

    def step(self):
        """(protocol, statements, keys, arguments)."""
        self.keys = self.random.choices(KEYS, k=self.random.randint(1, 4))
        self.words = self.random.choices(WORDS, k=self.random.randint(1, 3))
        statements = [self.statement(2) for _ in range(self.random.randint(1, 8))]
        return self.one((2, 3)), statements, self.keys, self.words

    def fill(self, forms, depth):
        """Picks a template and expands its placeholders: Key, String, Number, Condition, Write, Block."""
        parts = {"K": self.key, "S": self.string, "N": self.number, "C": self.condition, "W": self.write,
                 "B": self.statement}
        words = self.one(forms).split("`")
        words[1::2] = [parts[letter](depth - 1) for letter in words[1::2]]
        return "".join(words)

    def key(self, _):
        """A declared key, or occasionally an undeclared one."""
        if self.random.random() < 0.05:
            return self.one(("'a'", "'made:' .. ARGV[1]"))
        return f"KEYS[{self.random.randint(1, len(self.keys))}]"

    def string(self, depth):
        """A string expression."""
        if depth <= 0:
            return self.one((f"ARGV[{self.random.randint(1, len(self.words))}]", self.key(0), "'x'", "'12'", "'aXbX'"))
        return self.fill((
            *["(redis.call('get', `K`) or 'none')", "tostring(`N`)"] * 2,
            "`S` .. `S`", "string.sub(`S`, 2, -2)", "string.upper(`S`)", "string.rep(`S`, 2)", "string.reverse(`S`)",
            "string.format('%s:%03d', `S`, `N`)", "(string.gsub(`S`, '[%da]', '<%0>'))", "redis.sha1hex(`S`)",
            "table.concat({`S`, `N`, `S`}, '-')", "cjson.encode({`S`, `N`})", "(string.match(`S`, '%d+') or 'none')",
            "redis.call('getrange', `K`, 1, `N`)", "cmsgpack.unpack(cmsgpack.pack(`S`))", "tostring(`C`)"), depth)

    def number(self, depth):
        """A numeric expression."""
        if depth <= 0:
            return self.one(("0", "1", "7", "100", "-5", "#ARGV[1]", "#KEYS"))
        return self.fill((
            "(tonumber(string.match(`S`, '^%d%d?%d?') or 7))", "#(`S`)", "(`N` + `N`)", "(`N` - `N`)", "(`N` * 3)",
            "(`N` % 7)", "math.floor(`N` / 3)", "math.max(`N`, `N`)", "redis.call('exists', `K`, `K`)",
            "redis.call('strlen', `K`)", "math.floor((redis.call('pttl', `K`) + 50000) / 100000)",
            "bit.band(`N`, 255)", "select('#', unpack(ARGV))"), depth)

    def condition(self, depth):
        """A boolean expression."""
        return self.fill((
            "redis.call('exists', `K`) == 1", "redis.call('get', `K`) == `S`", "not redis.call('get', `K`)",
            "`N` > `N`", "`S` == `S`", "`S` < `S`", "string.find(`S`, 'a', 1, true) ~= nil",
            "redis.call('pttl', `K`) > 0",
            *("(`C` and `C`)", "(`C` or `C`)", "not (`C`)") * (depth > 1)), depth)

    def write(self, depth):
        """A command that writes; its value is at most 60 bytes."""
        value = f"string.sub({self.string(depth)}, 1, 60)"
        # Commands that abort the script on a non-numeric value are chosen less often.
        form = self.fill((
            f"('set', `K`, {value})", f"('set', `K`, {value})", "('set', `K`, `N`)", "('set', `K`, `N`)",
            f"('set', `K`, {value}, 'EX', 100)", f"('set', `K`, {value}, 'PX', 200000, 'NX')",
            f"('set', `K`, {value}, 'XX', 'GET')", f"('set', `K`, {value}, 'KEEPTTL')", f"('setnx', `K`, {value})",
            f"('setex', `K`, 300, {value})", f"('getset', `K`, {value})", f"('append', `K`, {value})",
            f"('setrange', `K`, 2, {value})", f"('mset', `K`, {value}, `K`, `N`)",
            f"('msetnx', `K`, {value}, `K`, `N`)", "('getdel', `K`)", "('getex', `K`, 'EX', 200)", "('del', `K`, `K`)",
            "('expire', `K`, 100)", "('expire', `K`, 300, 'NX')", "('pexpire', `K`, 200000)", "('persist', `K`)",
            "('incrbyfloat', `K`, 0.5)", "('incr', `K`)", "('incrby', `K`, `N`)", "('decr', `K`)"), depth)
        return self.one(("redis.call", "redis.pcall", "redis.pcall" if "incr" in form else "redis.call")) + form

    def statement(self, depth):
        """A one-line statement."""
        if depth <= 0:
            return self.fill(("`W`", "out[#out + 1] = `S`", "out[#out + 1] = `N`"), 1)
        return self.fill((
            "`W`", "`W`", "out[#out + 1] = `W`", "out[#out + 1] = `W`", "out[#out + 1] = `S`", "out[#out + 1] = `N`",
            "out[#out + 1] = redis.call('get', `K`)", "out[#out + 1] = redis.call('mget', `K`, `K`)",
            "out[#out + 1] = {`S`, `C`, {`N`}}", "if `C` then `B` end", "if `C` then `B` else `B` end",
            "for i = 1, 3 do `B` end", "for i, key in ipairs(KEYS) do redis.call('append', key, i) `B` end",
            "local ok, text = pcall(function() `B` end) out[#out + 1] = {ok, text}",
            "if `C` then return `S` end", "if `C` then return redis.error_reply(`S`) end"), depth)


def text_of(statements):
    """The source of a script with these statements."""
    return "\n".join(["local out = {}", *statements, "return out"])


def shortest(steps, fails):
    """Shrinks a failure by removing the steps and statements that it does not need."""
    steps = without(steps, fails)
    for place, (protocol, statements, *rest) in enumerate(steps):
        def still_fails(fewer, before=steps[:place], protocol=protocol, rest=rest, after=steps[place + 1:]):
            return fails([*before, (protocol, fewer, *rest), *after])
        steps[place] = (protocol, without(statements, still_fails), *rest)
    return steps
