// Builds dist/ as ES modules and dist/cjs/ as CommonJS. `npm run lint` checks the types.
import { execFileSync, execSync } from "node:child_process";
import { existsSync, writeFileSync } from "node:fs";

const TSC = "node_modules/typescript/bin/tsc";
// Standard output stays free for `npm pack`, which prints the name of its file there.
const stdio = ["ignore", 2, 2];

// `npm install FOLDER` runs this script without installing the folder's dependencies.
if (!existsSync(TSC)) {
  execSync("npm ci --prefix . --include=dev --ignore-scripts --no-audit --no-fund", { stdio });
}
const commonJs = ["--module", "commonjs", "--moduleResolution", "bundler", "--outDir", "dist/cjs"];
for (const flags of [[], commonJs]) {
  execFileSync(process.execPath, [TSC, "--noCheck", ...flags], { stdio });
}
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
