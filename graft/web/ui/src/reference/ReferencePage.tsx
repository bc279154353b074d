import { useQuery } from "@tanstack/react-query";
import { ChevronRight, Download, SearchX } from "lucide-react";
import { createContext, type ReactNode, use, useState } from "react";
import { api, unwrap } from "../api/client";
import { useSession } from "../api/session";
import { Async, Badge, Card, Code, Empty, Message, Page, SearchBox, type Tone } from "../components";
import { humanize } from "../lib/format";
import { asText } from "../lib/json";
import { useQueryParam } from "../lib/search";
import { PREFIX } from "../lib/urls";
import {
  type Content,
  type OpenApi,
  type Operation,
  recordName,
  recordsIn,
  type Schema,
  splitDescription,
  typeName,
} from "./openapi";
import "./reference.css";

const METHOD_TONES: Record<string, Tone> = { GET: "active", POST: "success", DELETE: "danger" };
const ROLES = ["viewer", "author", "operator"]; // each includes the one before

const Records = createContext<Record<string, Schema>>({});

/** A section whose contents are rendered on demand, since records can contain themselves. */
function Disclosure({ summary, children }: { summary: ReactNode; children: ReactNode }) {
  const [open, setOpen] = useState(false);
  return (
    <details className="disclosure" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary className="row">
        <ChevronRight />
        {summary}
      </summary>
      {open && <div className="stack">{children}</div>}
    </details>
  );
}

function Property({ name, schema, tags, note }: { name: string; schema: Schema; tags: unknown[]; note?: string }) {
  const { minimum, maximum, default: initial } = schema;
  // A bound beyond 2^53 is not a number (see `parseJson`).
  const range = [minimum !== undefined && `min ${asText(minimum)}`, maximum !== undefined && `max ${asText(maximum)}`];
  const facts = [...tags, ...range, initial && `default ${JSON.stringify(initial)}`].filter(Boolean);
  const text = note ?? [schema, ...(schema.anyOf ?? [])].find((option) => option.description)?.description;
  return (
    <li>
      <div className="row wrap">
        <code>
          <strong>{name}</strong>
        </code>
        <code className="type">{typeName(schema)}</code>
        <span className="muted small">{facts.join(" · ")}</span>
      </div>
      {text && (
        <p className="muted">
          <Message text={text} />
        </p>
      )}
      {recordsIn(schema).map((record) => (
        <Disclosure key={record} summary={<span className="muted small">Fields of {record}</span>}>
          <Fields record={record} />
        </Disclosure>
      ))}
    </li>
  );
}

function Fields({ record }: { record: string }) {
  const { description, properties = {}, required = [], additionalProperties } = use(Records)[record]!;
  const { summary, notes } = splitDescription(description);
  const isRequest = additionalProperties === false; // a response always has every field
  return (
    <>
      {summary && (
        <p>
          <Message text={summary} />
        </p>
      )}
      <ul className="properties">
        {Object.entries(properties).map(([name, schema]) => {
          const tags = [isRequest && required.includes(name) && "required"];
          const shown = isRequest ? schema : { ...schema, default: undefined };
          return <Property key={name} name={name} schema={shown} tags={tags} note={notes.get(name)} />;
        })}
      </ul>
    </>
  );
}

function Body({ title, content = {} }: { title: string; content?: Content }) {
  const [mediaType, body] = Object.entries(content)[0] ?? [];
  const record = body && recordName(body["x-event-schema"] ?? body.schema);
  return (
    <section className="field">
      <div className="row wrap">
        <h3>{title}</h3>
        <code className="muted">{mediaType ?? "no body"}</code>
        {record && <code className="type">{body["x-event-schema"] ? `events of ${record}` : record}</code>}
      </div>
      {record && <Fields record={record} />}
    </section>
  );
}

type Route = Operation & { method: string; path: string };

function RouteDetails({ route: { description, parameters, requestBody, responses, ...route } }: { route: Route }) {
  const role = route.security.length > 0 && ROLES.find((name) => route["x-roles"].includes(name));
  return (
    <>
      {description && (
        <p>
          <Message text={description} />
        </p>
      )}
      <p className="muted">
        Operation <code>{route.operationId}</code> · {role ? `Minimum role: ${role}` : "Needs no role"}
      </p>
      {parameters.length > 0 && (
        <section className="field">
          <h3>Parameters</h3>
          <ul className="properties">
            {parameters.map(({ name, schema, description, required, in: location }) => (
              <Property
                key={name}
                name={name}
                schema={schema}
                tags={[location, required && "required"]}
                note={description}
              />
            ))}
          </ul>
        </section>
      )}
      {requestBody && <Body title="Request body" content={requestBody.content} />}
      {Object.entries(responses).map(
        ([status, { content }]) =>
          status !== "default" && <Body key={status} title={`Response ${status}`} content={content} />,
      )}
    </>
  );
}

function Routes({ paths, search }: { paths: OpenApi["paths"]; search: string }) {
  const words = search.toLowerCase().split(/\s+/);
  const routes = Object.entries(paths)
    .flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) => ({ ...operation, method: method.toUpperCase(), path })),
    )
    .filter(({ method, path, summary, operationId }) =>
      words.every((word) => `${method} ${path} ${summary} ${operationId}`.toLowerCase().includes(word)),
    );
  if (!routes.length)
    return (
      <Card>
        <Empty icon={SearchX} title="No route matches" />
      </Card>
    );
  return [...new Set(routes.flatMap(({ tags }) => tags))].map((tag) => (
    <Card key={tag} flush title={humanize(tag)}>
      {routes
        .filter(({ tags }) => tags.includes(tag))
        .map((route) => (
          <div key={route.operationId} className="route">
            <Disclosure
              summary={
                <>
                  <Badge tone={METHOD_TONES[route.method]}>{route.method}</Badge>
                  <code>{route.path.replace("/api/v1", "")}</code>
                  <span className="muted">
                    <Message text={route.summary} />
                  </span>
                </>
              }
            >
              <RouteDetails route={route} />
            </Disclosure>
          </div>
        ))}
    </Card>
  ));
}

function Examples() {
  const { namespace, accepts_tokens, data_option, login } = useSession().data!;
  const isDefault = namespace === "default";
  const url = (path: string, prefix = "") =>
    `"${location.origin}${prefix}/api/v1${path}${isDefault ? "" : `?namespace=${namespace}`}"`;
  if (!accepts_tokens)
    return (
      <>
        <p>
          This server accepts no tokens, and its link gives a program read access. To start runs over HTTP, set{" "}
          <code>web.listen</code> on a member and call that.
        </p>
        <Code>{`curl ${url("/runs", PREFIX)}`}</Code>
      </>
    );
  // These override the variables of the user's shell.
  const options = [`--role author@${namespace}`, `--namespace ${namespace}`, data_option];
  const curl = 'curl -H "Authorization: Bearer $TOKEN"';
  return (
    <>
      <p>
        Create a token where the <code>graft</code> command reaches these runs
        {login.token && ", as an operator of the cluster"}. Reading needs the role <code>viewer</code>, and starting a
        run needs <code>author</code>.
      </p>
      <Code>{`TOKEN=$(graft token create api-example ${options.filter(Boolean).join(" ")})`}</Code>
      <p>
        Start a run of the deployed flow whose name is in <code>$FLOW</code>:
      </p>
      <Code>{`${curl} -H "Content-Type: application/json" \\\n  -d '{"params": {}}' ${url("/flows/$FLOW/runs")}`}</Code>
      <p>List the latest runs:</p>
      <Code>{`${curl} ${url("/runs")}`}</Code>
    </>
  );
}

export function ReferencePage() {
  const [initial, saveSearch] = useQueryParam("search", { replace: true });
  const [search, setSearch] = useState(initial);
  const query = useQuery({
    queryKey: ["openapi"],
    staleTime: "static",
    queryFn: async () => (await unwrap(api.GET("/api/v1/openapi.json"))) as unknown as OpenApi,
  });
  const download = (
    <a className="button" href={`${PREFIX}/api/v1/openapi.json`} download>
      <Download /> openapi.json
    </a>
  );
  return (
    <Page title="API reference" subtitle="The routes of this server’s HTTP API." actions={download}>
      <Async query={query}>
        {({ paths, components }) => (
          <Records value={components.schemas}>
            <Card>
              <p>
                Paths are relative to <code>/api/v1</code>. Timestamps are Unix time in milliseconds.
              </p>
              <Examples />
              <Disclosure summary="Errors">
                <Fields record="Problem" />
              </Disclosure>
            </Card>
            <div className="row">
              <SearchBox
                aria-label="Search routes"
                placeholder="Search routes"
                value={search}
                onChange={({ target }) => {
                  setSearch(target.value);
                  saveSearch(target.value);
                }}
              />
            </div>
            <Routes paths={paths} search={search} />
          </Records>
        )}
      </Async>
    </Page>
  );
}
