// The rows that complete a list of the largest items.

export type WithLabel<Row> = Row & { label?: "others" | "total" };

/** Appends the sum of the items that are not listed, if there are any, and the total. */
export function withTotal<Field extends string, Row extends Record<Field, number>>(
  rows: Row[],
  total: Row,
  fields: Field[],
): WithLabel<Row>[] {
  if (rows.length === 0) return [];
  const unlisted = (field: Field) => rows.reduce<number>((rest, row) => rest - row[field], total[field]);
  const others = { ...total, ...Object.fromEntries(fields.map((field) => [field, Math.max(0, unlisted(field))])) };
  // Rates are fractions, whose sum can be off by a rounding error.
  const hasOthers = fields.some((field) => unlisted(field) > 0.01);
  return [...rows, ...(hasOthers ? [{ ...others, label: "others" as const }] : []), { ...total, label: "total" }];
}
