import "./styles/tokens.css";
import "./styles/base.css";
import "./styles/components.css";

import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { queryClient } from "./api/queries";
import { escapeBidiControls } from "./lib/bidi";
import { Router } from "./router";

escapeBidiControls();
createRoot(document.getElementById("root")!).render(
  <QueryClientProvider client={queryClient}>
    <Router />
  </QueryClientProvider>,
);
