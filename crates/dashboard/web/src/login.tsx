import { useState } from "preact/hooks";
import { call, toCallError } from "./api";
import { token } from "./state";
import { type Text, t } from "./texts";

export function Login({ reason = "loginNeeded" }: { reason?: Text }) {
  const [error, setError] = useState("");
  return (
    <form
      class="card stack login"
      onSubmit={(event) => {
        event.preventDefault();
        call("login", Object.fromEntries(new FormData(event.currentTarget))).then(
          (reply) => token.set(reply.token),
          (failure) => setError(toCallError(failure).message),
        );
      }}
    >
      <p class="muted">{t(reason)}</p>
      <label>
        {t("name")}
        <input name="name" autocomplete="username" required />
      </label>
      <label>
        {t("password")}
        <input name="password" type="password" autocomplete="current-password" />
      </label>
      {error && (
        <p class="notice bad" role="alert">
          {error}
        </p>
      )}
      <button type="submit" class="primary">
        {t("logIn")}
      </button>
    </form>
  );
}
