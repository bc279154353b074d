export const isRetryable = (status: string) => ["failed", "timed_out", "cancelled"].includes(status);

export const isFinal = (status: string) => status === "succeeded" || isRetryable(status);
