import { defineConfig } from "vite";

export default defineConfig({
  base: "./", // The server sets <base href> to its path prefix.
  build: {
    outDir: "../static",
    emptyOutDir: true,
    assetsInlineLimit: 0, // The Content Security Policy forbids data: URLs.
    license: { fileName: "licenses.md" },
    reportCompressedSize: false,
  },
});
