import { Link, useLocation } from "wouter";
import { label } from "../format";

/** The top-level pages by task. A section opens its first page. */
const sections: Record<string, [string, ...string[]]> = {
  Overview: [""],
  Changes: ["operations", "rollouts", "events", "notifications"],
  Predictions: ["forecast", "models"],
  Infrastructure: ["nodes", "environments", "datacenters", "cost"],
  Security: ["security"],
};

function usePage() {
  const page = useLocation()[0].split("/")[1] ?? "";
  return page === "groups" ? "" : page; // the overview is the list of groups
}

export function Sections() {
  const current = usePage();
  return (
    <nav aria-label="Main" className="sections">
      {Object.entries(sections).map(([name, pages]) => (
        <Link key={name} href={`/${pages[0]}`} aria-current={pages.includes(current) || undefined}>
          {name}
        </Link>
      ))}
    </nav>
  );
}

export function SectionPages() {
  const current = usePage();
  const [name, pages = []] = Object.entries(sections).find(([, pages]) => pages.includes(current)) ?? [];
  if (pages.length < 2) return null;
  return (
    <nav aria-label={name} className="pages">
      {pages.map((page) => (
        <Link key={page} href={`/${page}`} aria-current={page === current ? "page" : undefined}>
          {label(page)}
        </Link>
      ))}
    </nav>
  );
}
