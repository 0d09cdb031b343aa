-- Loads ingress-nginx's Lua code with the state that its controller would post, and with stand-ins for the libraries that Debian lacks.

local Picker = {}
Picker.__index = Picker

function Picker.new(_, nodes)
  local endpoints = {}
  for endpoint in pairs(nodes) do
    table.insert(endpoints, endpoint)
  end
  table.sort(endpoints)
  return setmetatable({ nodes = nodes, endpoints = endpoints, turn = 0 }, Picker)
end

-- Returns the endpoint of a key, or without a key the next one.
function Picker:find(key)
  self.turn = self.turn + 1
  return self.endpoints[(key and ngx.crc32_long(key) or self.turn) % #self.endpoints + 1]
end

package.loaded["resty.roundrobin"] = Picker
package.loaded["resty.chash"] = Picker
-- Only EWMA balancing, OCSP stapling and ExternalName backends use these.
package.loaded["resty.lock"] = { new = function() return {} end }
package.loaded["resty.http"] = {}
package.loaded["resty.dns.resolver"] = {}

-- Debian's release of the cookie library does not know SameSite.
local cookies = require("nginx.cookie")
local set_cookie = cookies.set
function cookies.set(self, cookie)
  cookie.extension = cookie.samesite and "SameSite=" .. cookie.samesite
  return set_cookie(self, cookie)
end
package.loaded["resty.cookie"] = cookies

local file = assert(io.open(ngx.config.prefix() .. "state.json"))
local cjson = require("cjson")
local state = cjson.decode(file:read("*a"))
file:close()

ngx.shared.configuration_data:set("backends", cjson.encode(state.backends))
ngx.shared.configuration_data:set("raw_backends_last_synced_at", 1)
for _, host in ipairs(state.tls_hosts) do
  ngx.shared.certificate_servers:set(host, host)
end
require("lua_ingress").set_config({
  http_redirect_code = 308, hsts = true, hsts_max_age = 31536000, hsts_include_subdomains = true, listen_ports = { https = "443" },
})
require("balancer")
