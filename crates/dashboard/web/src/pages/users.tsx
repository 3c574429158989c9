import type { Range } from "../api";
import { fromWire, show } from "../bytes";
import type { PageProps } from "../cluster";
import { useCall } from "../poll";
import { t } from "../texts";
import { Card, Loaded, Table } from "../widgets";

const RIGHTS = ["read", "write", "readWrite"] as const;

function rangeText(range: Range): string {
  const [key, end] = [atob(range.key), atob(range.end)];
  if (end === "" || (key && end === `${key}\0`)) return show(key);
  if (end === "\0") return key <= "\0" ? t("allKeys") : `[${show(key)}, ∞)`;
  const prefixEnd = key.slice(0, -1) + String.fromCharCode(key.charCodeAt(key.length - 1) + 1);
  return end === prefixEnd ? `${show(key)}…` : `[${show(key)}, ${show(end)})`;
}

export function Users({ cluster }: PageProps) {
  return (
    <Loaded from={useCall("users")}>
      {({ users, roles }) => (
        <>
          {!cluster.authEnabled && <p class="notice warn">{t("authOff")}</p>}
          {users.length > 0 && (
            <Card title={t("users")}>
              <Table
                rows={users}
                columns={[
                  [t("name"), (it) => fromWire(it.name)],
                  [t("roles"), (it) => it.roles.map(fromWire).join(", ")],
                  [t("mayRead"), (it) => it.readable.map((range) => <p class="key">{rangeText(range)}</p>)],
                ]}
              />
            </Card>
          )}
          {roles.length > 0 && (
            <Card title={t("roles")}>
              <Table
                rows={roles}
                columns={[
                  [t("name"), (it) => fromWire(it.name)],
                  [
                    t("permissions"),
                    (it) =>
                      it.permissions.map((range) => (
                        <p>
                          <code>{rangeText(range)}</code>{" "}
                          <span class="badge">{range.type in RIGHTS ? t(RIGHTS[range.type]) : range.type}</span>
                        </p>
                      )),
                  ],
                ]}
              />
            </Card>
          )}
        </>
      )}
    </Loaded>
  );
}
