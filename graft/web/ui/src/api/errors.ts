/** A failed request. `status` is 0 if no response arrived. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export const hasStatus = (error: unknown, ...statuses: number[]) =>
  error instanceof ApiError && statuses.includes(error.status);

/** Return whether the server or the cluster's leader was unreachable, so that the request may succeed later. */
export const isOutage = (error: unknown) => hasStatus(error, 0, 502, 503, 504);
