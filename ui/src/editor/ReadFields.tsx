import { SelectField, TextField } from "./fields";

export function ReadFields() {
  return (
    <>
      <TextField field="listen.read_only.address" label="Read-only address" help="Balances over the standbys." />
      <TextField field="listen.read_only.max_lag" label="Lag limit for reads" placeholder="10s" />
      <SelectField
        field="listen.read_only.fallback"
        label="Fallback for reads"
        options={["primary"]}
        placeholder="none"
      />
      <TextField
        field="role_checks.address"
        label="Role check address"
        help="Serves /primary and /replica to a load balancer, for example at ${host}:8008."
      />
    </>
  );
}
