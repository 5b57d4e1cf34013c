import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { defineConfig } from "vite";

// The server sends NAME.gz to browsers that accept gzip.
const precompress = {
  name: "precompress",
  writeBundle({ dir }, bundle) {
    for (const name of Object.keys(bundle).filter((name) => /\.(js|css)$/.test(name))) {
      writeFileSync(join(dir, `${name}.gz`), gzipSync(readFileSync(join(dir, name)), { level: 9 }));
    }
  },
};

// Loading only the styles in use shortens the first load, but makes it easy to forget one.
const checkLibraryStyles = {
  name: "check-library-styles",
  writeBundle(_, bundle) {
    const all = readFileSync("node_modules/@mantine/core/styles.css", "utf8");
    const text = (key) =>
      Object.values(bundle)
        .map((file) => file[key])
        .join();
    const bundled = text("source");
    const missing = text("code")
      .match(/m_[0-9a-f]{6,8}/g)
      .find((name) => all.includes(name) && !bundled.includes(name));
    if (missing) this.error(`add the file of @mantine/core/styles that defines .${missing} to src/library.css`);
  },
};

export default defineConfig({
  base: "/ui/",
  plugins: [precompress, checkLibraryStyles],
  build: {
    outDir: "dist/app",
    chunkSizeWarningLimit: 700,
    rolldownOptions: { checks: { moduleLevelDirective: false } },
    license: { fileName: "assets/licenses.txt" },
  },
});
