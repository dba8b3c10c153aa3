import type { NamespaceUsage } from "../../api/types";

type Demand = Pick<NamespaceUsage, "name" | "weight" | "runningPods" | "waitingPods">;

/**
 * The fraction that each namespace with Pods would hold if all of them competed for one resource.
 * Empty if there is no competition, or if a weight is unknown.
 */
export function computeFairShares(namespaces: Demand[]): Map<string, number> {
  const weights: [string, number][] = [];
  for (const { name, weight, runningPods, waitingPods } of namespaces) {
    if (weight === null) return new Map();
    if (runningPods + waitingPods > 0) weights.push([name, weight]);
  }
  if (weights.length < 2) return new Map();
  const total = weights.reduce((sum, [, weight]) => sum + weight, 0);
  return new Map(weights.map(([name, weight]) => [name, weight / total]));
}
