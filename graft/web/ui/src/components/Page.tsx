import { Fragment, type ReactNode, useEffect } from "react";

export function useTitle(title: string) {
  useEffect(() => {
    document.title = `${title} · Graft`;
  }, [title]);
}

interface PageProps {
  title: string;
  badge?: ReactNode;
  subtitle?: ReactNode;
  actions?: ReactNode;
  wide?: boolean;
  children: ReactNode;
}

export function Page({ title, badge, subtitle, actions, wide, children }: PageProps) {
  useTitle(title);
  return (
    <div className={wide ? "page stack wide" : "page stack"}>
      <header className="page-header row wrap">
        <div>
          <div className="row wrap">
            <h1>{title}</h1>
            {badge}
          </div>
          {subtitle && <div className="muted">{subtitle}</div>}
        </div>
        {actions && <div className="row wrap">{actions}</div>}
      </header>
      {children}
    </div>
  );
}

interface CardProps {
  title?: string;
  actions?: ReactNode;
  /** Omit the padding, for tables and lists. */
  flush?: boolean;
  children: ReactNode;
}

export function Card({ title, actions, flush, children }: CardProps) {
  return (
    <section className="card" aria-label={title}>
      {title && (
        <header className="card-header row wrap">
          <h2 className="grow">{title}</h2>
          {actions}
        </header>
      )}
      {flush ? children : <div className="card-body stack">{children}</div>}
    </section>
  );
}

/** A list of labeled values. Empty values are left out. */
export function Facts({ items }: { items: Record<string, ReactNode> }) {
  const facts = Object.entries(items).filter(([, value]) => value || value === 0);
  return (
    <dl className="facts">
      {facts.map(([label, value]) => (
        <Fragment key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </Fragment>
      ))}
    </dl>
  );
}
