import { useState } from "preact/hooks";
import { type CallError, call, toCallError } from "./api";
import { errorText } from "./errors";
import { token } from "./state";
import { type Text, t } from "./texts";

export function Login({ reason = "loginNeeded" }: { reason?: Text }) {
  const [error, setError] = useState<CallError>();
  return (
    <form
      class="card stack login"
      onSubmit={(event) => {
        event.preventDefault();
        call("login", Object.fromEntries(new FormData(event.currentTarget))).then(
          (reply) => token.set(reply.token),
          (failure) => setError(toCallError(failure)),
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
          {errorText(error)}
        </p>
      )}
      <button type="submit" class="primary">
        {t("logIn")}
      </button>
    </form>
  );
}
