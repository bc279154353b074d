/** The tabs of the run page. */

import type { ComponentType } from "react";
import { StepsView } from "./calls/StepsView";
import { ConversationView } from "./conversation/ConversationView";
import { DetailsView } from "./DetailsView";
import { EventsView } from "./EventsView";
import { takesRequests } from "./exchanges/names";
import { RequestsView } from "./exchanges/RequestsView";
import { StartedRunsView } from "./exchanges/StartedRunsView";
import { StreamView } from "./exchanges/StreamView";
import { ExplainView } from "./ExplainView";
import { GraphView } from "./graph/GraphView";
import { LogsView } from "./logs/LogsView";
import type { Run } from "./resources";
import { TimelineView } from "./TimelineView";

export interface View {
  /** The last part of the tab's URL. */
  id: string;
  label: string;
  component: ComponentType<{ run: Run }>;
  /** Return whether a run has this tab. Without a predicate, every run has it. */
  when?: (run: Run) => boolean;
}

const VIEWS: View[] = [
  { id: "steps", label: "Steps", component: StepsView, when: (run) => run.is_async },
  { id: "graph", label: "Graph", component: GraphView },
  { id: "conversation", label: "Conversation", component: ConversationView, when: (run) => run.has_conversation },
  { id: "timeline", label: "Timeline", component: TimelineView },
  { id: "requests", label: "Requests", component: RequestsView, when: (run) => run.is_async || takesRequests(run) },
  { id: "stream", label: "Stream", component: StreamView, when: (run) => run.is_async },
  { id: "started", label: "Started runs", component: StartedRunsView, when: (run) => run.is_async },
  { id: "logs", label: "Logs", component: LogsView },
  { id: "events", label: "Events", component: EventsView },
  { id: "why", label: "Explain", component: ExplainView },
  { id: "details", label: "Details", component: DetailsView },
];

/** Return the tabs of a run. Its page opens on the first. */
export const viewsOf = (run: Run) => VIEWS.filter(({ when }) => when?.(run) ?? true);
