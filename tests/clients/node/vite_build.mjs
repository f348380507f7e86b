// Bundles a Laravel project's resources/js/app.js as public/build/app.js. Vite reads the project's .env itself.
import { build } from "vite";

await build({
  root: process.argv[2],
  configFile: false,
  publicDir: false,
  logLevel: "warn",
  build: {
    outDir: "public/build",
    minify: false,
    rollupOptions: { input: `${process.argv[2]}/resources/js/app.js`, output: { entryFileNames: "app.js" } },
  },
});
