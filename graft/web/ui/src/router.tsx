import { SearchX } from "lucide-react";
import { lazy, useEffect } from "react";
import { BrowserRouter, Link, Route, Routes } from "react-router";
import { linkExpired } from "./api/client";
import { AppPage } from "./apps/AppPage";
import { AppsPage } from "./apps/AppsPage";
import { ClusterPage } from "./cluster/ClusterPage";
import { Card, Empty, Page } from "./components";
import { FlowPage } from "./flows/FlowPage";
import { FlowsPage } from "./flows/FlowsPage";
import { InboxPage } from "./inbox/InboxPage";
import { Layout } from "./layout/Layout";
import { SignInPage } from "./layout/SignInPage";
import { NAMESPACE_PATH, PREFIX } from "./lib/urls";
import { OverviewPage } from "./overview/OverviewPage";
import { RunsPage } from "./runs/RunsPage";

// The graph libraries are a third of the bundle, and only this page needs them.
const RunPage = lazy(async () => ({ default: (await import("./run/RunPage")).RunPage }));
const ReferencePage = lazy(async () => ({ default: (await import("./reference/ReferencePage")).ReferencePage }));

function NotFoundPage() {
  return (
    <Page title="Page not found">
      <Card>
        <Empty
          icon={SearchX}
          title="There is no page at this address"
          action={
            <Link className="button" to="/">
              Go to the overview
            </Link>
          }
        />
      </Card>
    </Page>
  );
}

export function Router() {
  // The server explains it, on the same page that a bookmark gets.
  const hasExpired = linkExpired.useValue();
  useEffect(() => {
    if (hasExpired) location.reload();
  }, [hasExpired]);
  return (
    <BrowserRouter basename={PREFIX + (NAMESPACE_PATH || "/")} useTransitions={false}>
      <Routes>
        <Route path="sign-in" element={<SignInPage />} />
        <Route element={<Layout />}>
          <Route index element={<OverviewPage />} />
          <Route path="flows" element={<FlowsPage />} />
          <Route path="flows/:name/:tab?" element={<FlowPage />} />
          <Route path="runs" element={<RunsPage />} />
          <Route path="apps" element={<AppsPage />} />
          <Route path="apps/:name" element={<AppPage />} />
          <Route path="cluster" element={<ClusterPage />} />
          <Route path="run/:id/*" element={<RunPage />} />
          <Route path="inbox" element={<InboxPage />} />
          <Route path="reference" element={<ReferencePage />} />
          <Route path="*" element={<NotFoundPage />} />
        </Route>
      </Routes>
    </BrowserRouter>
  );
}
