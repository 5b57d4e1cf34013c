import { createTheme, type CSSVariablesResolver } from "@mantine/core";

export const theme = createTheme({
  primaryColor: "indigo",
  primaryShade: 8,
  defaultRadius: "md",
  respectReducedMotion: true,
  headings: { sizes: { h1: { fontSize: "1.5rem" }, h2: { fontSize: "1rem" }, h3: { fontSize: "0.875rem" } } },
  components: {
    Text: { defaultProps: { size: "sm" } },
    // The scroll lock adds a style element without a nonce, which the CSP blocks.
    Modal: { defaultProps: { size: "xl", lockScroll: false, closeButtonProps: { "aria-label": "Close" } } },
  },
});

// The library's default grays and reds have too little contrast for WCAG AA.
export const cssVariables: CSSVariablesResolver = () => ({
  variables: {},
  light: {
    "--mantine-color-dimmed": "#565e68",
    "--mantine-color-placeholder": "#6b737c",
    "--mantine-color-error": "#b42318",
  },
  dark: {
    "--mantine-color-dimmed": "#a9afb8",
    "--mantine-color-placeholder": "#9a9fa6",
    "--mantine-color-error": "#ffa8a8",
    "--mantine-color-anchor": "#91a7ff",
    "--mantine-color-text": "#e3e5e8",
  },
});
