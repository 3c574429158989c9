import type { Member } from "../api";
import { visible } from "../bytes";
import { lag, nameOf, type PageProps, Problem, Role } from "../cluster";
import { count } from "../format";
import { t } from "../texts";
import { Card, type Column, Table } from "../widgets";

export function Members({ cluster }: PageProps) {
  const reaches = ({ id }: Member): Column<Member> => [
    `→ ${nameOf(cluster, id)}`,
    (from) => {
      if (!from.live || from.id === id) return null;
      return id in from.live.disconnected ? (
        <span class="badge bad">{t("no")}</span>
      ) : (
        <span class="badge good">{t("yes")}</span>
      );
    },
  ];
  return (
    <>
      <Card>
        <Table
          rows={cluster.members}
          columns={[
            [
              t("member"),
              (it) => (
                <>
                  <b>{visible(it.name ?? "")}</b>
                  <p class="key muted">{it.id}</p>
                </>
              ),
            ],
            [
              t("role"),
              (it) => (
                <>
                  <Role cluster={cluster} member={it} />
                  <Problem member={it} />
                </>
              ),
            ],
            [
              t("urls"),
              (it) => it.clientUrls?.concat(it.peerUrls ?? []).map((url) => <p class="key">{visible(url)}</p>),
            ],
            [
              t("version"),
              ({ versions }) =>
                versions && (
                  <>
                    etcd {versions.etcdserver}
                    {versions.kvorum && <p class="muted">Kvorum {versions.kvorum}</p>}
                  </>
                ),
            ],
            [t("term"), (it) => it.live?.term],
            [t("applied"), (it) => count(it.live?.applied)],
            [t("lag"), (it) => lag(cluster, it)],
          ]}
        />
      </Card>
      {cluster.members.length > 1 && (
        <Card title={t("reach")}>
          <Table
            rows={cluster.members}
            columns={[[t("member"), (it) => nameOf(cluster, it.id)], ...cluster.members.map(reaches)]}
          />
        </Card>
      )}
    </>
  );
}
