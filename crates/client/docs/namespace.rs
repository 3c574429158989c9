use kvorum_client::{Client, Error, Namespace};
use kvorum_proto::etcdserverpb::PutRequest;

/// Writes `color` in the namespace, which is stored as `app/color`.
pub async fn put_in_namespace(client: &Client) -> Result<(), Error> {
    let app = Namespace::new(client, "app/");
    let put = PutRequest {
        key: "color".into(),
        value: "blue".into(),
        ..PutRequest::default()
    };
    app.put(&put).await.map(drop)
}
