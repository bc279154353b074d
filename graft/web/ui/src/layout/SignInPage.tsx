import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { Navigate, useSearchParams } from "react-router";
import { api, unwrap } from "../api/client";
import { useSession } from "../api/session";
import { Async, Button, Card, Field, Notice, useTitle } from "../components";
import { NAMESPACE_PATH, PREFIX } from "../lib/urls";
import logo from "./logo.svg";

const ERRORS = new Map([
  ["expired", "The sign-in attempt expired. Try again."],
  ["denied", "The identity provider denied the sign-in."],
  ["no_role", "None of your groups has a role in Graft. Ask an administrator for access."],
  ["provider", "Sign-in through the identity provider failed. The member's log has the details."],
  ["link", "This sign-in link has expired or was already used."],
]);

function TokenForm({ primary }: { primary: boolean }) {
  const [token, setToken] = useState("");
  const signIn = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/session", { body: { token: token.trim() } })),
  });
  return (
    <form
      className="stack"
      onSubmit={(event) => {
        event.preventDefault();
        signIn.mutate();
      }}
    >
      <Field
        label="API token"
        hint={
          <>
            Create one with <code>graft token create</code>.
          </>
        }
      >
        <input
          type="password"
          required
          autoComplete="off"
          value={token}
          onChange={(event) => setToken(event.target.value)}
        />
      </Field>
      {signIn.error && <Notice tone="danger">{signIn.error.message}</Notice>}
      <Button type="submit" variant={primary ? "primary" : undefined} busy={signIn.isPending}>
        Sign in
      </Button>
    </form>
  );
}

export function SignInPage() {
  useTitle("Sign in");
  const session = useSession();
  const [query] = useSearchParams();
  const next = query.get("next")?.match(/^\/[a-z].*/)?.[0] ?? "/"; // only pages of this UI
  const error = ERRORS.get(query.get("error") ?? "");
  if (session.data?.authenticated && (!error || session.data.can_sign_out)) return <Navigate replace to={next} />;
  return (
    <main className="sign-in stack">
      <img src={logo} alt="" width={44} height={44} />
      <h1>Sign in to Graft</h1>
      <Card>
        {error && <Notice tone="danger">{error}</Notice>}
        <Async query={session}>
          {({ login }) => (
            <>
              {login.oidc && (
                <a
                  className="button primary"
                  href={`${PREFIX}/api/v1/session/oidc?${new URLSearchParams({ next: NAMESPACE_PATH + next })}`}
                >
                  Continue with single sign-on
                </a>
              )}
              {login.token && <TokenForm primary={!login.oidc} />}
              {!login.oidc && !login.token && (
                <p className="muted">
                  Open the link that <code>graft ui</code> printed. Restart it to get a new one.
                </p>
              )}
            </>
          )}
        </Async>
      </Card>
    </main>
  );
}
