// An OpenID provider with a new signing key at each start. Its login form accepts any name.
import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "/mnt/program/npm/node_modules/oidc-provider/lib/index.js";

const provider = new Provider("https://localhost:9443", {
  jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
  clients: ["skiff", "other"].map((client_id) => ({
    client_id,
    client_secret: "secret",
    grant_types: ["authorization_code", "refresh_token"],
    redirect_uris: ["https://localhost:9443/done"],
  })),
  claims: { openid: ["sub", "email", "email_verified", "groups"] },
  issueRefreshToken: () => true,
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@shop.test`, email_verified: sub !== "unverified", groups: ["dev"] }),
  }),
});
createServer({ key: readFileSync("tls.key"), cert: readFileSync("tls.crt") }, provider.callback()).listen(9443, "127.0.0.1");
