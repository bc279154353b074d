/** An error that a form can show at its controls. `fields` has the problem with each, by the control's `name`. */
export class FormError extends Error {
  constructor(
    message: string,
    readonly fields: ReadonlyMap<string, string> = new Map(),
  ) {
    super(message);
  }
}

/** Return the `name` of the control for a param or an approval's field. Others are named as in the request. */
export const valueControl = (name: string) => `value.${name}`;

/** A failed request. `status` is 0 if no response arrived. */
export class ApiError extends FormError {
  constructor(
    readonly status: number,
    message: string,
    fields?: ReadonlyMap<string, string>,
    readonly code?: string,
  ) {
    super(message, fields);
  }
}

export const hasStatus = (error: unknown, ...statuses: number[]) =>
  error instanceof ApiError && statuses.includes(error.status);

/** Return whether the server or the cluster's leader was unreachable, so that the request may succeed later. */
export const isOutage = (error: unknown) => hasStatus(error, 0, 502, 503, 504);
