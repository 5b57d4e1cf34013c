import { LinesField, SelectField, TextField } from "./fields";

export function RoutingFields() {
  return (
    <>
      <LinesField
        field="listen.hosts"
        label="Site names"
        rows={1}
        help="Lets groups share an address. One per line, such as shop.example.com or *.example.com."
      />
      <LinesField
        field="listen.paths"
        label="Path prefixes"
        rows={1}
        placeholder="all"
        help="Lets HTTP groups share a site name. One per line, such as /api."
      />
      <TextField
        field="listen.redirect_from"
        label="Redirect to HTTPS from"
        placeholder="none"
        help="A host:port, such as 0.0.0.0:80. Set Client TLS to terminate."
      />
      <SelectField field="listen.affinity" label="Session affinity" options={["cookie", "source"]} placeholder="none" />
      <SelectField
        field="listen.proxy_protocol"
        label="PROXY header"
        options={["v1", "v2"]}
        placeholder="none"
        help="Sends each client's address. The service must expect it."
      />
      <LinesField
        field="listen.trusted_proxies"
        label="Trusted proxies"
        rows={1}
        placeholder="none"
        help="Load balancers in front. One address or CIDR range per line."
      />
    </>
  );
}
