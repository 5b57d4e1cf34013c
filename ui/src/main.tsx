import "./library.css";
import "./style.css";
import { MantineProvider } from "@mantine/core";
import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { Router } from "wouter";
import { api, call } from "./api/client";
import { finishOIDC } from "./api/oidc";
import { queryClient } from "./api/queries";
import { App } from "./App";
import { cssVariables, theme } from "./theme";

const signInCode = () => new URLSearchParams(location.hash.slice(1)).get("code");

/** Exchanges a one-time code for a session cookie. Returns the error message, if any. */
async function signIn(): Promise<string | undefined> {
  try {
    const code = signInCode() ?? (await finishOIDC());
    if (!code) return;
    history.replaceState(null, "", location.pathname + location.search);
    await call(api.POST("/v1/session", { body: { code } }));
  } catch (error) {
    return (error as Error).message;
  }
}

// Pasting a new link into an open tab changes only the fragment.
addEventListener("hashchange", () => signInCode() && location.reload());

const nonce = document.querySelector<HTMLMetaElement>("meta[name=style-nonce]")?.content ?? "";

void signIn().then((signInError) =>
  createRoot(document.getElementById("root")!).render(
    <MantineProvider
      theme={theme}
      cssVariablesResolver={cssVariables}
      defaultColorScheme="auto"
      getStyleNonce={() => nonce}
    >
      <QueryClientProvider client={queryClient}>
        <Router base="/ui">
          <App signInError={signInError} />
        </Router>
      </QueryClientProvider>
    </MantineProvider>,
  ),
);
