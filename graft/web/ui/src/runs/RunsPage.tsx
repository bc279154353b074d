import { Page } from "../components";
import { RunList } from "./RunList";

export function RunsPage() {
  return (
    <Page title="Runs">
      <RunList />
    </Page>
  );
}
