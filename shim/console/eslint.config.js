import js from "@eslint/js";
import typescript from "typescript-eslint";

const markup = { selector: "[name=/(inner|outer|adjacent)HTML/i]", message: "Keys, values and names stay text." };

export default [
  js.configs.recommended,
  ...typescript.configs.recommended,
  { rules: { "no-restricted-syntax": ["error", markup] } },
];
