//! A response stream that the server can abort, for example on shutdown or on loss of the leader.

use std::pin::Pin;
use std::task::{Context, Poll};

use detcd_wire::grpc::Status;
use tokio_stream::Stream;

/// A stream that ends after its first error, or with the status of an abort future, whichever comes first.
pub struct Abortable<S, F> {
    answers: Pin<Box<S>>,
    /// The abort future, or `None` once the stream has ended.
    why: Option<Pin<Box<F>>>,
}

impl<S, F> Abortable<S, F> {
    /// Wraps `answers`. When `why` resolves, the stream yields that status as an error and ends.
    pub fn new(answers: S, why: F) -> Abortable<S, F> {
        Abortable { answers: Box::pin(answers), why: Some(Box::pin(why)) }
    }
}

impl<M, S: Stream<Item = Result<M, Status>>, F: Future<Output = Status>> Stream for Abortable<S, F> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(why) = &mut self.why else { return Poll::Ready(None) };
        let answer = match why.as_mut().poll(context) {
            Poll::Ready(why) => Some(Err(why)),
            Poll::Pending => std::task::ready!(self.answers.as_mut().poll_next(context)),
        };
        if !matches!(answer, Some(Ok(_))) {
            self.why = None;
        }
        Poll::Ready(answer)
    }
}

#[cfg(test)]
mod tests {
    use api::Status as Error;
    use detcd_core::api;
    use tokio::sync::oneshot;
    use tokio_stream::StreamExt;

    use super::*;
    use crate::grpc::status::to_grpc;

    #[tokio::test]
    async fn a_stream_ends_at_its_first_error_or_when_aborted() {
        let answers = || tokio_stream::iter([Ok(1), Err(to_grpc(Error::NoLeader)), Ok(2)]);
        let all: Vec<_> = Abortable::new(answers(), std::future::pending()).collect().await;
        assert_eq!(all, [Ok(1), Err(to_grpc(Error::NoLeader))]);
        let (end, ended) = oneshot::channel();
        let mut answers = Abortable::new(answers(), async { ended.await.expect("a reason") });
        assert_eq!(answers.next().await, Some(Ok(1)));
        end.send(to_grpc(Error::Stopped)).expect("it listens");
        assert_eq!(answers.next().await, Some(Err(to_grpc(Error::Stopped))));
        assert_eq!(answers.next().await, None);
    }
}
