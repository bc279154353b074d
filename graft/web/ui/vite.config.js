import { readFileSync } from "node:fs";
import { defineConfig } from "vite";

/** Vite lists the licenses of scripts only. */
const fontLicenses = {
  name: "font-licenses",
  generateBundle() {
    const licenses = ["inter", "jetbrains-mono"].map((font) =>
      readFileSync(`node_modules/@fontsource-variable/${font}/LICENSE`, "utf8"),
    );
    this.emitFile({ type: "asset", fileName: "font-licenses.txt", source: licenses.join("\n") });
  },
};

export default defineConfig({
  base: "./", // The server sets <base href> to its path prefix.
  plugins: [fontLicenses],
  build: {
    outDir: "../static",
    emptyOutDir: true,
    assetsInlineLimit: 0, // The Content Security Policy forbids data: URLs.
    license: { fileName: "licenses.md" },
    rolldownOptions: { checks: { moduleLevelDirective: false } }, // "use client" is for server rendering.
    reportCompressedSize: false,
  },
});
