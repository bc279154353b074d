import { useMutation } from "@tanstack/react-query";
import { LogOut, WifiOff } from "lucide-react";
import { Suspense, useEffect, useRef } from "react";
import { Link, Navigate, Outlet, useLocation } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { useOutage } from "../api/queries";
import { useSession } from "../api/session";
import { useHasApps } from "../apps/queries";
import { Async, Button, Loading, toast, Toasts } from "../components";
import { NAMESPACE, namespaceUrl, PREFIX } from "../lib/urls";
import { ErrorBoundary } from "./ErrorBoundary";
import { Jump } from "./Jump";
import "./layout.css";
import logo from "./logo.svg";
import { NamespaceSwitcher } from "./NamespaceSwitcher";
import { SECTIONS } from "./sections";
import { Shortcuts } from "./Shortcuts";
import { ThemeButton } from "./ThemeButton";

function describeAccess({ can_write, roles, namespace, namespaces }: Schemas["Session"]) {
  if (can_write) return roles.join(", ");
  return namespaces.includes(namespace) ? "Read-only" : `No role in ${namespace}`;
}

function Account() {
  const session = useSession().data;
  const signOut = useMutation({
    mutationFn: () => unwrap(api.DELETE("/api/v1/session")),
    onSuccess: () => location.assign(`${PREFIX}/sign-in`),
    onError: (error) => toast(`You are still signed in. Try again later: ${error.message}`, "danger"),
  });
  return (
    <div className="account row">
      <div className="grow small">
        <div className="truncate">
          <strong>{session?.user}</strong>
        </div>
        <div className="muted truncate">{session && describeAccess(session)}</div>
      </div>
      <Shortcuts />
      <ThemeButton />
      {session?.can_sign_out && (
        <Button small variant="ghost" icon={LogOut} aria-label="Sign out" onClick={() => signOut.mutate()} />
      )}
    </div>
  );
}

function OutageBanner() {
  const outage = useOutage();
  return (
    outage && (
      <div className="outage notice row" data-tone="warning" role="status">
        <WifiOff />
        <span>
          <strong>Connection lost. Reconnecting…</strong> {outage.message}
        </span>
      </div>
    )
  );
}

function Frame() {
  const { pathname } = useLocation();
  const main = useRef<HTMLElement>(null);
  const hasApps = useHasApps();
  const sections = SECTIONS.filter(({ needsApps, paths }) => !needsApps || hasApps || paths.test(pathname));
  const page = pathname.split("/", 3).join("/");
  useEffect(() => {
    scrollTo(0, 0);
  }, [page]);
  return (
    <div className="app">
      <header className="sidebar">
        <Button className="skip" onClick={() => main.current?.focus()}>
          Skip to content
        </Button>
        <Link to="/" className="brand row">
          <img src={logo} alt="" width={24} height={24} />
          Graft
        </Link>
        <NamespaceSwitcher />
        <Jump />
        <nav aria-label="Main">
          {sections.map(({ label, to, icon: Icon, paths }) => (
            <Link key={to} to={to} aria-current={paths.test(pathname) ? "page" : undefined}>
              <Icon />
              {label}
            </Link>
          ))}
        </nav>
        <Account />
      </header>
      <main ref={main} tabIndex={-1}>
        <OutageBanner />
        <ErrorBoundary key={page}>
          <Suspense fallback={<Loading />}>
            <Outlet />
          </Suspense>
        </ErrorBoundary>
      </main>
      <Toasts />
    </div>
  );
}

function Redirect({ to }: { to: string }) {
  useEffect(() => location.replace(to), [to]);
  return <Loading />;
}

export function Layout() {
  const { pathname, search } = useLocation();
  const signIn = `/sign-in?${new URLSearchParams({ next: pathname + search })}`;
  return (
    <Async query={useSession()}>
      {(session) => {
        if (!session.authenticated) return <Navigate replace to={signIn} />;
        const [first] = session.namespaces;
        if (NAMESPACE || !first || session.namespaces.includes(session.namespace))
          return <Frame key={session.csrf_token} />;
        return <Redirect to={namespaceUrl(first) + pathname + search} />;
      }}
    </Async>
  );
}
