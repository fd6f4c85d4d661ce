// An OpenID provider with one client, at which each name can log in with any password.
// Arguments: PORT CLIENT_ID CLIENT_SECRET REDIRECT_URI

const { pathToFileURL } = require("node:url");

const [port, client_id, client_secret, redirectUri] = process.argv.slice(2);

// `import` ignores NODE_PATH.
import(pathToFileURL(require.resolve("oidc-provider"))).then(({ default: Provider }) => {
  const provider = new Provider(`http://localhost:${port}`, {
    clients: [{ client_id, client_secret, redirect_uris: [redirectUri] }],
    pkce: { required: () => true },
  });
  provider.listen(port, "127.0.0.1");
});
