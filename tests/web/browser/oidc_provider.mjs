// A real OpenID provider. Its argument is the URL of its package. It prints its issuer URL.
import { once } from "node:events";
import { createServer } from "node:http";

const redirect_uris = ["http://127.0.0.1/api/v1/session/oidc/callback"]; // a native client may use any port
const { default: Provider } = await import(process.argv[2]);
const GROUPS = { ann: ["platform"], sam: ["sales"] };

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://localhost:${server.address().port}`; // another site than 127.0.0.1, so SameSite applies
const provider = new Provider(issuer, {
  clients: [{ client_id: "graft", client_secret: "s3cr:t+/", application_type: "native", redirect_uris }],
  pkce: { required: () => true },
  claims: { openid: ["sub"], email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@example.org`, email_verified: true, groups: GROUPS[sub] }),
  }),
});
provider.use(async (context, next) => {
  await next();
  if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/g, ""); // a web font
});
server.on("request", provider.callback());
process.stdin.on("end", () => process.exit()).resume();
console.log(issuer);
